//! A scripted HTTP server on loopback for download tests. It can close a connection early, pause,
//! or return 404.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Barrier, Mutex};
use std::thread;

/// The reply to one request.
#[derive(Clone, Debug)]
pub enum Reply {
    /// Sends the contents, or the requested range.
    Whole(Arc<Vec<u8>>),
    /// Sends the contents up to the offset, and then closes the connection.
    Cut(Arc<Vec<u8>>, usize),
    /// Sends the contents, but pauses at the offset until the test reaches the barrier.
    Paused(Arc<Vec<u8>>, usize, Arc<Barrier>),
    /// `404 Not Found`.
    Missing,
}

/// A server that answers each request with the next `Reply` of a fixed list.
pub struct WebServer {
    address: String,
    /// The start offset of each request so far.
    request_offsets: Arc<Mutex<Vec<usize>>>,
}

impl WebServer {
    /// Starts the server on a background thread.
    pub fn serve(replies: Vec<Reply>) -> WebServer {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("the socket is bound").to_string();
        let offsets = Arc::<Mutex<Vec<usize>>>::default();
        let log = Arc::clone(&offsets);
        thread::spawn(move || {
            for reply in replies {
                let (stream, _) = listener.accept().expect("a connection");
                answer(stream, &reply, &log);
            }
        });
        WebServer { address, request_offsets: offsets }
    }

    /// Returns the URL of the served file.
    pub fn url(&self) -> String {
        format!("http://{}/data?key=1", self.address)
    }

    /// Returns the start offset that each request so far has asked for.
    pub fn asked(&self) -> Vec<usize> {
        self.request_offsets.lock().expect("no thread panics").clone()
    }
}

fn answer(mut stream: TcpStream, reply: &Reply, log: &Mutex<Vec<usize>>) {
    let reader = BufReader::new(stream.try_clone().expect("a descriptor"));
    let mut start_offset = 0;
    for line in reader.lines().map_while(Result::ok) {
        if let Some(range) = line.to_lowercase().strip_prefix("range: bytes=") {
            start_offset = range.trim_end_matches('-').parse().expect("an open range");
        }
        if line.is_empty() {
            break;
        }
    }
    log.lock().expect("no thread panics").push(start_offset);
    let (contents, end) = match reply {
        Reply::Whole(contents) => (contents, contents.len()),
        Reply::Cut(contents, end) | Reply::Paused(contents, end, _) => (contents, *end),
        Reply::Missing => {
            let head = "HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
            stream.write_all(head.as_bytes()).ok();
            return;
        }
    };
    let total = contents.len();
    let remaining = contents.len() - start_offset;
    let status = match start_offset {
        0 => "200 OK".to_owned(),
        _ => format!(
            "206 Partial Content\r\nContent-Range: bytes {start_offset}-{}/{total}",
            total - 1
        ),
    };
    let head =
        format!("HTTP/1.1 {status}\r\nContent-Length: {remaining}\r\nConnection: close\r\n\r\n");
    // Ignore write errors, because the client may close the connection early.
    let sent = stream.write_all(head.as_bytes());
    let sent = sent.and_then(|()| stream.write_all(&contents[start_offset..end]));
    if let (Ok(()), Reply::Paused(.., barrier)) = (sent, reply) {
        barrier.wait();
        stream.write_all(&contents[end..]).ok();
    }
}
