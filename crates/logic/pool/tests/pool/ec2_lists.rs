//! Tests that a pool tolerates EC2's eventually consistent listings, which may omit a new instance
//! for minutes.

use muster_pool::{BatchSystem, Definition, Ec2Settings, JobListing, Pool};

#[test]
fn unlisted_instance_counts_as_ended_only_after_five_minutes() {
    let settings = Ec2Settings {
        program_url: "http://127.0.0.1/muster".to_owned(),
        program_sha256: "0".repeat(64),
        is_spot: false,
        tags: [].into(),
    };
    let definition = Definition {
        min_workers: 1,
        max_workers: 1,
        ..Definition::new("p", "0a", BatchSystem::Ec2(settings))
    };
    let mut pool = Pool::default();
    let start = 1_700_000_000_000;
    let number = pool.plan(start, &definition, &[]).submit[0];
    let id = (definition.system).job_id(r#"{"Instances": [{"InstanceId": "i-1"}]}"#);
    pool.record_submission(number, id.ok_or_else(String::new));

    for now in (start..start + 300_000).step_by(10_000) {
        pool.apply_listing(now, &definition, Ok(JobListing::default()));
        assert!(pool.jobs.contains_key(&number));
        assert!(pool.plan(now, &definition, &[]).submit.is_empty());
    }
    pool.apply_listing(start + 300_000, &definition, Ok(JobListing::default()));

    assert!(!pool.jobs.contains_key(&number));
}
