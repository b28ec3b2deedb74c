//! A scripted HTTP server on loopback for download tests. It can close a connection early, pause,
//! or return 404.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Barrier, Mutex};
use std::thread;

/// The reply to one request.
#[derive(Clone, Debug)]
pub enum Page {
    /// Sends the contents, or the requested range.
    Whole(Arc<Vec<u8>>),
    /// Sends the contents up to the offset, and then closes the connection.
    Cut(Arc<Vec<u8>>, usize),
    /// Sends the contents, but pauses at the offset until the test reaches the barrier.
    Halted(Arc<Vec<u8>>, usize, Arc<Barrier>),
    /// `404 Not Found`.
    Missing,
}

/// A server that answers each request with the next `Page` of a fixed list.
pub struct Web {
    address: String,
    /// The start offset of each request so far.
    asked: Arc<Mutex<Vec<usize>>>,
}

impl Web {
    /// Starts the server on a background thread.
    pub fn serve(pages: Vec<Page>) -> Web {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener
            .local_addr()
            .expect("the socket is bound")
            .to_string();
        let offsets = Arc::<Mutex<Vec<usize>>>::default();
        let log = Arc::clone(&offsets);
        thread::spawn(move || {
            for page in pages {
                let (stream, _) = listener.accept().expect("a connection");
                answer(stream, &page, &log);
            }
        });
        Web {
            address,
            asked: offsets,
        }
    }

    /// Returns the URL of the served file.
    pub fn url(&self) -> String {
        format!("http://{}/data?key=1", self.address)
    }

    /// Returns the start offset of each request so far.
    pub fn asked(&self) -> Vec<usize> {
        self.asked.lock().expect("no thread panics").clone()
    }
}

fn answer(mut stream: TcpStream, page: &Page, log: &Mutex<Vec<usize>>) {
    let reader = BufReader::new(stream.try_clone().expect("a descriptor"));
    let mut from = 0;
    for line in reader.lines().map_while(Result::ok) {
        if let Some(range) = line.to_lowercase().strip_prefix("range: bytes=") {
            from = range.trim_end_matches('-').parse().expect("an open range");
        }
        if line.is_empty() {
            break;
        }
    }
    log.lock().expect("no thread panics").push(from);
    let (contents, end) = match page {
        Page::Whole(contents) => (contents, contents.len()),
        Page::Cut(contents, end) | Page::Halted(contents, end, _) => (contents, *end),
        Page::Missing => {
            let head = "HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
            stream.write_all(head.as_bytes()).ok();
            return;
        }
    };
    let (total, remaining) = (contents.len(), contents.len() - from);
    let status = match from {
        0 => "200 OK".to_owned(),
        _ => format!(
            "206 Partial Content\r\nContent-Range: bytes {from}-{}/{total}",
            total - 1
        ),
    };
    let head =
        format!("HTTP/1.1 {status}\r\nContent-Length: {remaining}\r\nConnection: close\r\n\r\n");
    // Ignore write errors, because the client may close the connection early.
    let sent = stream.write_all(head.as_bytes());
    let sent = sent.and_then(|()| stream.write_all(&contents[from..end]));
    if let (Ok(()), Page::Halted(.., gate)) = (sent, page) {
        gate.wait();
        stream.write_all(&contents[end..]).ok();
    }
}
