//! Converts images with ImageMagick, on all cores: `convert png *.jpg`.

use muster_client::{Error, Task, blocking::Queue};
use std::{env, path::Path};

fn main() -> Result<(), Error> {
    let queue = Queue::local()?;
    let extension = env::args().nth(1).expect("usage: EXTENSION FILE...");
    for input in env::args().skip(2) {
        let output = Path::new(&input).with_extension(&extension);
        let task = Task::new("convert").arg(&input).arg(&output);
        queue.submit(task.input(&input).output(&output))?;
    }
    for outcome in queue.outcomes() {
        println!("{}: done", outcome?.command());
    }
    Ok(())
}
