//! Counts the primes below a million. Ten tasks each count one range, and a final task adds the
//! counts.
//!
//! Pass a project name to run the tasks on that project's workers instead of this computer.

use std::env;
use std::process::ExitCode;

use futures_util::StreamExt;
use muster_client::{Error, Queue, Task};

const PART_SIZE: u32 = 100_000;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<ExitCode, Error> {
    let queue = match env::args().nth(1) {
        Some(project) => Queue::connect(&project).await?,
        None => Queue::local().await?,
    };

    let mut sum = Task::shell("cat part-* | awk '{ sum += $1 } END { print sum }'");
    for part in 0..10 {
        let first = part * PART_SIZE;
        let last = (part + 1) * PART_SIZE - 1;
        let name = format!("part-{part}");
        let count =
            Task::shell(format!("seq {first} {last} | factor | awk 'NF == 2' | wc -l > {name}"))
                .output(&name)
                .output_dir("primes")
                .time_limit("5m")
                .retries(1);
        sum = sum.input_from(queue.submit(count).await?, &name);
    }
    let sum = queue.submit(sum).await?;

    let mut exit = ExitCode::SUCCESS;
    let mut outcomes = queue.outcomes();
    while let Some(outcome) = outcomes.next().await {
        match outcome {
            Ok(task) if task.number() == sum => print!("{}", task.stdout()?),
            Ok(task) => eprintln!("task {} took {:?}", task.number(), task.wall_time()),
            Err(Error::Task(failure)) => {
                eprintln!("{failure}");
                exit = ExitCode::FAILURE;
            }
            Err(error) => return Err(error),
        }
    }
    queue.close().await?;
    Ok(exit)
}
