//! Gives each EC2 instance a fresh presigned URL for a `muster` executable that is stored in S3.

use std::borrow::Cow;
use std::io;

use muster_pool::systems::sign_program_url;
use muster_pool::{BatchSystem, Definition};

use super::run_command;

/// Returns the definition for one job. Its program has a URL that the instance can fetch.
pub(super) fn with_signed_url(definition: &Definition) -> io::Result<Cow<'_, Definition>> {
    let Some(command) = sign_program_url(definition) else {
        return Ok(Cow::Borrowed(definition));
    };
    let failed = |cause| io::Error::other(format!("`aws s3 presign` has made no URL: {cause}"));
    let ran = run_command(&command, &definition.environment);
    let url = ran.result().map_err(failed)?.trim();
    if !url.starts_with("http") {
        return Err(failed(format!("it printed {url:?}")));
    }
    let mut signed = definition.clone();
    if let BatchSystem::Ec2(settings) = &mut signed.system {
        url.clone_into(&mut settings.program_url);
    }
    Ok(Cow::Owned(signed))
}
