//! Runs the scenarios in `tests/network/file_costs.py`. They check that interrupted transfers
//! resume (guarantee X3), and that many small files do not fill a disk (guarantee X11).

use super::run_network_scenario;

#[test]
fn x3_user_transfers_continue_where_they_stopped() {
    run_network_scenario("file_costs.py", "interrupted");
}

#[test]
fn x11_small_files_need_few_inodes_and_little_space() {
    run_network_scenario("file_costs.py", "small_files");
}

#[test]
fn x3_repeated_wait_continues_a_download() {
    run_network_scenario("file_costs.py", "repeated_wait");
}
