//! Gives each EC2 instance a fresh presigned URL for a `muster` executable that is stored in S3.

use std::borrow::Cow;
use std::io;

use muster_pool::systems::sign_program_url;
use muster_pool::{BatchSystem, Definition};

use super::run_command;

/// Returns `definition` with the executable's S3 URL replaced by a presigned URL, or unchanged if
/// there is nothing to sign.
pub(super) fn with_signed_url(definition: &Definition) -> io::Result<Cow<'_, Definition>> {
    let Some(command) = sign_program_url(definition) else {
        return Ok(Cow::Borrowed(definition));
    };
    let to_error = |cause| io::Error::other(format!("`aws s3 presign` has made no URL: {cause}"));
    let command_result = run_command(&command, &definition.environment);
    let url = command_result.result().map_err(to_error)?.trim();
    if !url.starts_with("http") {
        return Err(to_error(format!("it printed {url:?}")));
    }
    let mut signed = definition.clone();
    if let BatchSystem::Ec2(settings) = &mut signed.system {
        url.clone_into(&mut settings.program_url);
    }
    Ok(Cow::Owned(signed))
}
