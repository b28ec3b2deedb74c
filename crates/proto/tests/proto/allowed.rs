//! Checks which roles may send each frame, and that the docs list the correct frames and limits.

use muster_proto::Role;
use muster_proto::wire::{FrameKind, allowed};

/// Returns the roles that may send `kind`, as one column per role: master, foreman, worker,
/// catalog, user, submitter, observer. A space means denied. The match has no wildcard arm, so
/// every new kind needs a row.
fn senders(kind: FrameKind) -> &'static str {
    match kind {
        FrameKind::Hello => "mfwcuso",
        FrameKind::Offer => " fw    ",
        FrameKind::Assign => "mf     ",
        FrameKind::Reports => " fw    ",
        FrameKind::Ack => "mf     ",
        FrameKind::Cancel => "mf     ",
        FrameKind::Stop => "mf     ",
        FrameKind::Recall => "mf     ",
        FrameKind::Vacate => "mf     ",
        FrameKind::Speculate => "mf     ",
        FrameKind::ProjectInfo => "mf     ",
        FrameKind::Follow => "    uso",
        FrameKind::Backlog | FrameKind::JobEnded => " f     ",
        FrameKind::Addresses => "mf c   ",
        FrameKind::UpdateTasks => "    us ",
        FrameKind::Revise => "mf     ",
        FrameKind::UsageRows => " f     ",
        FrameKind::CallingTask => "    uso",
        FrameKind::Updated | FrameKind::Reserve => "m      ",
        FrameKind::ForgetSite | FrameKind::WithdrawReserves => "    u  ",
        FrameKind::Activity => " fw    ",
        FrameKind::Inspect => "mf  uso",
        FrameKind::InspectReply => "mf     ",
        FrameKind::Inventory => " fw    ",
        FrameKind::Started => " fw    ",
        FrameKind::TimeLeft => "  w    ",
        FrameKind::PoolCapacity => " f  u o",
        FrameKind::Pools => " f  u o",
        FrameKind::Demand => "mf     ",
        FrameKind::Trust => "mfwcuso",
        FrameKind::MasterProcess => "mf     ",
        FrameKind::RetireTemplates => "mf     ",
        FrameKind::RetainFiles => "mf     ",
        FrameKind::Submit => "    us ",
        FrameKind::Submitted => "m      ",
        FrameKind::Watch => "    us ",
        FrameKind::Outcomes => "m      ",
        FrameKind::Delivered => "    us ",
        FrameKind::CancelTasks => "    us ",
        FrameKind::StopTasks => "    us ",
        FrameKind::RetryTasks => "    us ",
        FrameKind::CancelWaiting => "    us ",
        FrameKind::RetryChanged | FrameKind::ReleaseKeys => "    us ",
        FrameKind::KeyedTasks | FrameKind::KeysReleased => "m      ",
        FrameKind::Retried => "m      ",
        FrameKind::CopyStarted => "m      ",
        FrameKind::RaiseEpoch => " fw    ",
        FrameKind::DescribeQueue => "    uso",
        FrameKind::QueueInfo => "m      ",
        FrameKind::QueryStates => "    uso",
        FrameKind::TaskStates => "m      ",
        FrameKind::QuerySubmit => "    uso",
        FrameKind::SubmitInfo => "m      ",
        FrameKind::Drains => "mf  u  ",
        FrameKind::Cancelled => "m      ",
        FrameKind::Status => "mf  uso",
        FrameKind::StatusReply => "mfwc   ",
        FrameKind::Explain => "mf  uso",
        FrameKind::ExplainReply => "mf     ",
        FrameKind::WriteData | FrameKind::FindData => "mf  us ",
        FrameKind::DataWritten | FrameKind::DataPaths | FrameKind::FoundData => "mf     ",
        FrameKind::ReadOutput => "mf  uso",
        FrameKind::ReadOutputReply => "mfw    ",
        FrameKind::CatalogRequest => "mfwcuso",
        FrameKind::CatalogCancel => "mfwcuso",
        FrameKind::CatalogResponse => "   c   ",
        FrameKind::ReplicaHello => "   c   ",
        FrameKind::RaftMessage => "   c   ",
    }
}

#[test]
fn permissions_match_the_table() {
    for &kind in FrameKind::ALL {
        for (role, cell) in Role::ALL.into_iter().zip(senders(kind).chars()) {
            assert_eq!(allowed(role, kind), cell != ' ', "{role} sends {kind:?}");
        }
        assert_eq!(senders(kind).len(), Role::ALL.len(), "{kind:?} has a cell for each role");
    }
}

#[test]
fn frame_kind_numbers_are_unique() {
    for number in 0..=u16::MAX {
        let kind = FrameKind::of(number);
        assert_eq!(kind.map(|kind| kind as u16), kind.is_some().then_some(number));
    }
    let numbers: Vec<u16> = FrameKind::ALL.iter().map(|kind| *kind as u16).collect();
    assert!(
        numbers.is_sorted_by(|a, b| a < b),
        "frame numbers must be unique and ascending: {numbers:?}"
    );
}

/// Returns the table rows of a page in `docs/` whose first cell satisfies `is_wanted`.
fn read_doc_table_rows(page: &str, is_wanted: impl Fn(&str) -> bool) -> Vec<Vec<String>> {
    let path = format!("{}/../../docs/{page}", env!("CARGO_MANIFEST_DIR"));
    let page = std::fs::read_to_string(path).expect("the docs page is readable");
    let tables = page.lines().filter_map(|line| line.strip_prefix("| "));
    let cells = tables
        .map(|row| row.split(" | ").map(|cell| cell.trim_matches(['`', ' ', '|']).to_owned()));
    let rows = cells.map(Iterator::collect::<Vec<String>>);
    rows.filter(|row| row.len() > 2 && is_wanted(&row[0])).collect()
}

#[test]
fn wire_docs_list_every_kind_with_its_number_and_senders() {
    let listed = read_doc_table_rows("internals/wire.md", |cell| {
        cell.parse::<u16>().is_ok_and(|number| FrameKind::of(number).is_some())
    });
    // The table of frames has five columns, which begin with number, name and senders.
    let kinds = listed.iter().filter(|row| row.len() == 5);
    let documented: Vec<[String; 3]> =
        kinds.map(|row| [row[0].clone(), row[1].clone(), row[2].replace(' ', "")]).collect();
    let expected: Vec<[String; 3]> = FrameKind::ALL
        .iter()
        .map(|kind| {
            [(*kind as u16).to_string(), format!("{kind:?}"), senders(*kind).replace(' ', "")]
        })
        .collect();
    assert_eq!(documented, expected);
}

#[test]
fn documented_limits_match_the_constants() {
    use muster_proto::limits::*;
    let values = [
        ("NAME_BYTES_MAX", NAME_BYTES_MAX as u64),
        ("WORDS_BYTES_MAX", WORDS_BYTES_MAX as u64),
        ("TEXT_BYTES_MAX", TEXT_BYTES_MAX as u64),
        ("ENVIRONMENT_MAX", ENVIRONMENT_MAX as u64),
        ("FILES_PER_TASK_MAX", FILES_PER_TASK_MAX as u64),
        ("PATH_BYTES_MAX", PATH_BYTES_MAX as u64),
        ("PART_BYTES_MAX", PART_BYTES_MAX as u64),
        ("PREFERRED_MAX", PREFERRED_MAX as u64),
        ("RANGES_MAX", RANGES_MAX as u64),
    ];
    let listed = read_doc_table_rows("reference/limits.md", |cell| {
        values.iter().any(|(name, _)| *name == cell)
    });
    let documented: Vec<(&str, u64)> =
        listed.iter().map(|row| (row[0].as_str(), parse_documented_value(&row[1]))).collect();
    assert_eq!(documented, values);
}

/// Parses a number with spaces between groups of digits and an optional unit.
fn parse_documented_value(text: &str) -> u64 {
    let (digits, unit): (Vec<char>, Vec<char>) =
        text.chars().filter(|c| *c != ' ').partition(char::is_ascii_digit);
    let digits: String = digits.into_iter().collect();
    let shift = match unit.into_iter().collect::<String>().as_str() {
        "KiB" => 10,
        "MiB" => 20,
        _ => 0,
    };
    digits.parse::<u64>().expect("a number") << shift
}
