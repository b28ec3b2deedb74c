//! Tests the order of transfers on a link with a limited rate.

use crate::daemon::Daemon;
use crate::fixture::Fixture;
use crate::rng::Rng;
use crate::task_files::files::foreman_without_share;
use crate::wait::{LONG, SOON, until_true};

/// A task with a small input does not wait for the large inputs of others.
#[test]
fn a_small_file_overtakes_large_ones() {
    let fixture = Fixture::new();
    let line = "master --project p --link-rate 2M";
    let mut master = Daemon::listening(&fixture, "master-p", line);
    let address = master.address();
    let mut foreman = foreman_without_share(&fixture, &address);
    let _worker = Daemon::worker(&fixture, "w1", &foreman.address(), 8);
    let sent = || {
        let status = fixture.status(&format!("--master {address}"));
        status["links"][0]["sent_bytes"].as_u64().unwrap_or(0)
    };
    let mut rng = Rng::new(13);
    for n in 1..=6 {
        fixture.write(&format!("large.{n}"), rng.bytes(6 << 20));
    }
    fixture.write("small", "here");
    let line = format!("submit --master {address} --array 1-6 --input large.{{}} -- true");
    fixture.run(line, LONG).ended_with(0);
    until_true("the large transfers have begun", SOON, || sent() > 2 << 20);
    let line = format!("run --quiet --master {address} --input small -- cat small");
    let result = fixture.run(line, LONG);
    assert_eq!(result.ended_with(0).stdout, "here");
    let sent = sent();
    assert!(sent < 12 << 20, "{sent} bytes were sent before");
}
