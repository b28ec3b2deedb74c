//! Tests of the wire protocol: frozen encodings, limits and malformed input.

mod allowed;
mod batch;
mod catalog;
mod counting;
mod disk_samples;
mod draw;
mod failure_samples;
mod golden;
mod hostile;
mod interruption_samples;
mod json;
mod key_samples;
mod network_samples;
mod option_samples;
mod output_list;
mod output_samples;
mod reason_samples;
mod reasons;
mod reserve_samples;
mod samples;
mod status_samples;
mod storage_samples;
mod update_samples;
mod view_samples;
mod waste_samples;
mod weight;

#[global_allocator]
static ALLOCATOR: counting::Counting = counting::Counting;

/// Returns a proptest configuration with a fixed seed. `cases` should cover a property's edge
/// cases, yet be cheap enough for every test run.
fn proptest_config_with(cases: u32) -> proptest::test_runner::Config {
    proptest::test_runner::Config {
        cases,
        failure_persistence: None,
        rng_seed: proptest::test_runner::RngSeed::Fixed(20_260_101),
        ..Default::default()
    }
}
