//! Runs workers on Amazon EC2, using the `aws` command. Each job is one instance.
//!
//! An instance shares no disk with the foreman. Its user data script downloads the `muster`
//! executable, and contains a one-time token with which the worker fetches its credentials.

use std::collections::BTreeMap;

use muster_proto::text::shell::quote;
use serde_json::{Value, json};

use super::JobShape;
use super::handler::{ARRAY_REASON, Delivery, Handler, SET_BY_POOL_REASON, job_ids};
use super::{CommandLine, JobSubmission, ListCommand};
use crate::plan::INSTANCE_START_MS;
use crate::{BatchSystem, Definition, Ec2Settings, Job, JobId, ListedJob, ListedState, WallMs};

impl Handler for Ec2Settings {
    fn name(&self) -> &'static str {
        "ec2"
    }

    fn submit(&self, submission: &JobSubmission<'_>) -> Vec<CommandLine> {
        vec![submit(self, submission, &[])]
    }

    fn trial(&self, submission: &JobSubmission<'_>) -> Option<CommandLine> {
        Some(submit(self, submission, &["--dry-run"]))
    }

    /// EC2 reports a successful dry run as the error `DryRunOperation`.
    fn is_trial_success(&self, message: &str) -> bool {
        message.contains("DryRunOperation")
    }

    fn job_id(&self, stdout: &str) -> Option<JobId> {
        let reply: Value = serde_json::from_str(stdout).ok()?;
        Some(reply["Instances"][0]["InstanceId"].as_str()?.to_owned().into())
    }

    fn list(
        &self,
        definition: &Definition,
        _jobs: &BTreeMap<u64, Job>,
        _user: u32,
    ) -> Vec<ListCommand> {
        let filter = format!("Name=tag:{POOL_TAG},Values={}", pool_tag(definition));
        vec![
            ec2_command(
                definition,
                &["describe-instances", "--filters", &filter, "--output", "json"],
            )
            .into(),
        ]
    }

    fn listed(
        &self,
        _definition: &Definition,
        _jobs: &BTreeMap<u64, Job>,
        stdout: &str,
    ) -> Result<Vec<ListedJob>, String> {
        let reply: Value = serde_json::from_str(stdout).unwrap_or_default();
        let reservations = reply["Reservations"]
            .as_array()
            .ok_or("`aws ec2 describe-instances` printed an incomplete list")?;
        let instances = reservations
            .iter()
            .filter_map(|reservation| reservation["Instances"].as_array())
            .flatten();
        let parse_instance = |instance: &Value| {
            let tag = instance["Tags"].as_array()?.iter().find(|tag| tag["Key"] == JOB_TAG)?;
            let state = instance["State"]["Name"].as_str()?;
            let cause = instance["StateReason"]["Message"].as_str().filter(|text| !text.is_empty());
            Some(ListedJob {
                granted: None,
                name: tag["Value"].as_str()?.to_owned(),
                id: instance["InstanceId"].as_str()?.to_owned(),
                cluster: None,
                state: match state {
                    "pending" => ListedState::Waiting,
                    "shutting-down" | "terminated" => ListedState::Ended,
                    // Report a stopped instance as stuck so that it is terminated, because its disk
                    // is still billed.
                    "stopping" | "stopped" => ListedState::Stuck,
                    _ => ListedState::Running,
                },
                reason: cause.map_or(state.to_owned(), |cause| format!("{state}: {cause}")),
            })
        };
        Ok(instances.filter_map(parse_instance).collect())
    }

    fn cancel(
        &self,
        definition: &Definition,
        jobs: &[(String, &Job)],
        _at_once: bool,
    ) -> Vec<CommandLine> {
        let mut line = ec2_command(definition, &["terminate-instances"]);
        line.words.push("--instance-ids".to_owned());
        line.words.extend(job_ids(jobs));
        vec![line]
    }

    fn job_shape(&self, _definition: &Definition) -> JobShape {
        JobShape::WHOLE_HOST
    }

    fn has_whole_hosts(&self) -> bool {
        true
    }

    fn refused_options(&self) -> &'static [(&'static [&'static str], &'static str)] {
        &[
            (&["--count", "--min-count", "--max-count"], ARRAY_REASON),
            (&["--tag-specifications"], "use --tag"),
            (&["--instance-market-options"], "use --spot"),
            (&["--user-data"], "use --prolog"),
            (
                &[
                    "--client-token",
                    "--instance-initiated-shutdown-behavior",
                    "--query",
                    "--output",
                    "--dry-run",
                ],
                SET_BY_POOL_REASON,
            ),
            (&["--disable-api-termination"], "the pool could not terminate its instances"),
        ]
    }

    fn delivery(&self) -> Delivery {
        Delivery::Token
    }

    fn more_files(&self, submission: &JobSubmission<'_>) -> Vec<(&'static str, String)> {
        vec![(USER_DATA, user_data(self, submission))]
    }

    /// Returns the command that prints an instance's console, which has the output of its user data
    /// script.
    fn output(&self, definition: &Definition, _name: &str, job: &Job) -> Option<CommandLine> {
        let id = job.id.as_deref()?;
        Some(ec2_command(
            definition,
            &["get-console-output", "--instance-id", id, "--query", "Output", "--output", "text"],
        ))
    }
}

/// The file with the user data, in the job's directory.
const USER_DATA: &str = "user-data";
/// Tags that identify an instance's pool and job.
const POOL_TAG: &str = "muster-pool";
const JOB_TAG: &str = "muster-job";
/// How long a new instance may be missing from listings.
const CONSISTENCY_DELAY_MS: u64 = 5 * 60_000;
/// The `aws` options that select the endpoint and account. They are passed to every call.
const GLOBAL_OPTIONS: [&str; 4] = ["--region", "--profile", "--endpoint-url", "--ca-bundle"];

/// Returns the script that an instance runs on first boot. The script always ends with a shutdown,
/// and EC2 then terminates the instance. A watchdog also shuts the instance down if the worker has
/// not fetched its credentials within `INSTANCE_START_MS`.
fn user_data(settings: &Ec2Settings, submission: &JobSubmission<'_>) -> String {
    let url = quote(&settings.program_url);
    let name = &submission.files.name;
    format!(
        r#"#!/bin/sh
trap 'kill $watchdog $notice_watcher 2> /dev/null; shutdown -h now' EXIT
trap 'exit 1' HUP INT TERM
fail() {{ echo "muster: $*" >&2; exit 1; }}
dir=$(mktemp -d "${{TMPDIR:-/var/tmp}}/muster.XXXXXX") && cd "$dir" || fail "no directory for the worker"
export HOME="${{HOME:-$dir}}" MUSTER_STATE="$dir/state"
(
  waited=0
  until [ -s identity ]; do
    [ "$waited" -lt {start_s} ] || exec shutdown -h now
    sleep 5
    waited=$((waited + 5))
  done
) < /dev/null > /dev/null 2>&1 &
watchdog=$!
if command -v curl > /dev/null 2>&1; then
  curl --fail --silent --show-error --location --retry 3 --output muster {url}
else
  wget --quiet --tries=3 --output-document=muster {url}
fi || fail "the program cannot be fetched"
echo '{hash}  muster' | sha256sum -c - > /dev/null 2>&1 || fail "the program does not have the expected hash"
chmod 755 muster
(umask 077 && echo {token} > token)
cat > script <<'END-{name}'
{script}
END-{name}
{notice_watcher}sh -c 'echo $$ > worker.pid && exec sh ./script'
"#,
        // Watches for EC2's notice that it is about to reclaim the spot instance.
        notice_watcher = if may_be_spot(settings, submission.definition) {
            include_str!("spot_notice.sh")
        } else {
            ""
        },
        start_s = INSTANCE_START_MS / 1_000,
        hash = settings.program_sha256,
        token = quote(submission.identity),
        script = submission.script.trim_end(),
    )
}

/// Returns whether the pool's instances may be spot instances. Besides the pool's own setting, the
/// user's `aws` options or launch template can request them.
fn may_be_spot(settings: &Ec2Settings, definition: &Definition) -> bool {
    settings.is_spot || definition.has_option(&["--instance-market-options", "--launch-template"])
}

/// Returns the command that prints a presigned URL for the `muster` executable, if the executable
/// is in S3. The command works offline.
pub fn sign_program_url(definition: &Definition) -> Option<CommandLine> {
    let BatchSystem::Ec2(settings) = &definition.system else {
        return None;
    };
    let url = Some(settings.program_url.as_str()).filter(|url| url.starts_with("s3://"))?;
    let seconds = (2 * INSTANCE_START_MS / 1_000).to_string();
    let mut line = CommandLine::new(["aws", "s3", "presign", url, "--expires-in", &seconds]);
    // Leave out `--endpoint-url`, which points to EC2 and not to S3.
    for name in ["--region", "--profile"] {
        if let Some(value) = definition.option_values(&[name]).last() {
            line.words.extend([name.to_owned(), value.to_owned()]);
        }
    }
    Some(line)
}

/// Returns whether `job` is an instance so new that listings may omit it. EC2's guide to eventual
/// consistency says to allow five minutes.
pub(crate) fn may_be_unlisted(now: WallMs, definition: &Definition, job: &Job) -> bool {
    matches!(definition.system, BatchSystem::Ec2(_))
        && job.id.is_some()
        && !job.has_connected
        && now.saturating_sub(job.submitted_ms) < CONSISTENCY_DELAY_MS
}

fn submit(
    settings: &Ec2Settings,
    submission: &JobSubmission<'_>,
    extra_args: &[&str],
) -> CommandLine {
    let definition = submission.definition;
    let name = &submission.files.name;
    let mut tags = settings.tags.clone();
    tags.entry("Name".to_owned()).or_insert_with(|| name.clone());
    tags.extend([(POOL_TAG.to_owned(), pool_tag(definition)), (JOB_TAG.to_owned(), name.clone())]);
    let tags =
        Vec::from_iter(tags.iter().map(|(key, value)| json!({ "Key": key, "Value": value })));
    let tag_specifications =
        json!(["instance", "volume"].map(|kind| json!({ "ResourceType": kind, "Tags": tags })));
    let mut line = CommandLine::new(["aws", "ec2", "run-instances"]);
    line.words.extend(definition.options.iter().cloned());
    let pool_args = [
        ["--count", "1"],
        // The client token makes the request idempotent.
        ["--client-token", name],
        ["--instance-initiated-shutdown-behavior", "terminate"],
        ["--tag-specifications", &tag_specifications.to_string()],
        ["--user-data", &format!("file://{}", submission.path(USER_DATA))],
        ["--output", "json"],
    ]
    .map(|pair| pair.map(str::to_owned));
    line.words.extend(pool_args.into_iter().flatten());
    if settings.is_spot {
        let market = json!({ "MarketType": "spot", "SpotOptions": { "SpotInstanceType": "one-time", "InstanceInterruptionBehavior": "terminate" } });
        line.words.extend(["--instance-market-options".to_owned(), market.to_string()]);
    }
    line.words.extend(extra_args.iter().map(|arg| (*arg).to_owned()));
    line
}

fn ec2_command(definition: &Definition, args: &[&str]) -> CommandLine {
    let mut line = CommandLine::new(["aws", "ec2"].iter().chain(args).copied());
    for name in GLOBAL_OPTIONS {
        let value = definition.option_values(&[name]).last();
        line.words.extend(value.into_iter().flat_map(|value| [name.to_owned(), value.to_owned()]));
    }
    line.words
        .extend(definition.options.iter().filter(|option| *option == "--no-verify-ssl").cloned());
    line
}

fn pool_tag(definition: &Definition) -> String {
    format!("{}-{}", definition.name, definition.id)
}
