//! Backs up and restores a federation's certificate authority. One file holds its key, the
//! certificates of its members, and its trust list.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use muster_proto::Digest;
use serde::{Deserialize, Serialize};

use super::key_files::{self, WriteMode};
use super::{Authority, CERTIFICATE_FILE, IdentityError, KEY_FILE, trusted_keys};

/// The contents of a backup, as JSON.
#[derive(Serialize, Deserialize)]
struct Backup {
    schema: String,
    /// The text of `authority.key`.
    key: String,
    /// The signed trust list in hexadecimal, if any.
    trust: Option<String>,
    /// The members' certificates, keyed by key digest.
    members: BTreeMap<String, String>,
    /// The hash of `key`, `trust` and `members`.
    check: String,
    /// The caller's description of the deployment (its sites), and the hash of that text.
    #[serde(default)]
    deployment: Option<(String, String)>,
}

/// A summary of an authority backup's contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSummary {
    pub federation: String,
    /// The number of hosts and people that have joined.
    pub members: usize,
    /// The number of revoked keys.
    pub revocations: usize,
    /// The description of the sites, if the backup has one.
    pub deployment: Option<String>,
}

impl Authority {
    /// Writes a backup that only this user can read. Overwrites an earlier backup, but no other
    /// kind of file.
    ///
    /// # Errors
    /// Fails if `path` is a non-empty file that is not a backup. Also fails on an IO error.
    pub fn write_backup(
        &self,
        path: &Path,
        deployment: &str,
    ) -> Result<BackupSummary, IdentityError> {
        if fs::read(path)
            .is_ok_and(|text| !text.is_empty() && serde_json::from_slice::<Backup>(&text).is_err())
        {
            return Err(IdentityError::Backup(format!(
                "{} exists and is not a key backup: choose another file name",
                path.display()
            )));
        }
        let dir = self.dir()?;
        let _lock = self.begin_change()?;
        let mut backup = Backup {
            schema: SCHEMA.to_owned(),
            key: key_files::read(&dir.join(KEY_FILE))?.unwrap_or_default(),
            trust: key_files::read(&dir.join(trusted_keys::FILE))?,
            members: BTreeMap::new(),
            check: String::new(),
            deployment: Some((
                deployment.to_owned(),
                blake3::hash(deployment.as_bytes()).to_string(),
            )),
        };
        for key in self.members()?.iter().map(|member| member.key) {
            let text = key_files::read(&dir.join(format!("members/{key}.pem")))?;
            backup.members.extend(text.map(|text| (key.to_string(), text)));
        }
        backup.check = backup.hash();
        let text = serde_json::to_string_pretty(&backup).unwrap_or_default() + "\n";
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        key_files::write_atomically(&path, &text, WriteMode::Replace)?;
        self.summary(&backup)
    }

    fn summary(&self, backup: &Backup) -> Result<BackupSummary, IdentityError> {
        Ok(BackupSummary {
            federation: self.federation.clone(),
            members: self.members()?.len(),
            revocations: self.trusted.list().revoked.len(),
            deployment: backup.deployment.clone().map(|(text, _)| text),
        })
    }
}

/// Restores the backup `text` into the key directory `dir`. Newer state of the same federation is
/// kept.
///
/// If `dir` holds another federation's authority or the keys with which this host joined a
/// federation, `set_aside` is called first to move those keys away.
///
/// # Errors
/// Fails if the text is not a backup, is damaged, or predates a key rotation recorded in `dir`.
/// Also fails on an IO error.
pub fn restore_backup<E: From<IdentityError>>(
    text: &str,
    dir: &Path,
    set_aside: impl FnOnce() -> Result<(), E>,
) -> Result<BackupSummary, E> {
    let backup = Backup::parse(text)?;
    let restored = Authority::parse(&backup.key).map_err(IdentityError::Unusable)?;
    if let Some(trust_list) = backup.trust.as_deref().and_then(trusted_keys::parse) {
        restored.trusted.learn(&trust_list);
    }
    let existing = key_files::read(&dir.join(KEY_FILE)).ok().flatten();
    let existing = existing.and_then(|text| Authority::parse(&text).ok());
    if existing.is_some_and(|authority| authority.federation != restored.federation)
        || dir.join("identity.pem").exists()
    {
        // Do not move the existing keys for a backup that `write_into` will reject as `Outdated`.
        // A backup is outdated if `dir` has a newer trust list that names a later authority.
        if let Some(local_trust_list) = trusted_keys::load(dir) {
            restored.trusted.learn(&local_trust_list);
        }
        let is_outdated = restored.trusted.authority() != restored.certificate;
        if !is_outdated {
            set_aside()?;
        }
    }
    Ok(backup.write_into(dir, &restored)?)
}

impl Backup {
    fn parse(text: &str) -> Result<Backup, IdentityError> {
        let invalid = |message: &str| IdentityError::Backup(message.to_owned());
        let backup: Backup = serde_json::from_str(text).map_err(|_| {
            invalid("the file is not a backup written by `muster key backup`, or it is truncated")
        })?;
        let has_valid_keys = backup.members.keys().all(|key| key.parse::<Digest>().is_ok());
        let is_deployment_damaged = backup
            .deployment
            .as_ref()
            .is_some_and(|(text, hash)| blake3::hash(text.as_bytes()).to_string() != *hash);
        if backup.schema != SCHEMA {
            Err(invalid(
                "this backup was written by a later release of Muster; install that release to \
                 restore it",
            ))
        } else if backup.check != backup.hash() || !has_valid_keys || is_deployment_damaged {
            Err(invalid("this backup is damaged"))
        } else {
            Ok(backup)
        }
    }

    fn hash(&self) -> String {
        let bytes = postcard::to_vec(&(&self.key, &self.trust, &self.members)).unwrap_or_default();
        blake3::hash(&bytes).to_string()
    }

    fn write_into(&self, dir: &Path, restored: &Authority) -> Result<BackupSummary, IdentityError> {
        key_files::ensure_private_dir(dir)?;
        let lock = key_files::lock(dir)?;
        restored.trusted.follow(dir);
        if restored.trusted.authority() != restored.certificate {
            return Err(IdentityError::Outdated);
        }
        key_files::ensure_private_dir(&dir.join("members"))?;
        for (key, text) in &self.members {
            key_files::write_atomically(
                &dir.join(format!("members/{key}.pem")),
                text,
                WriteMode::KeepExisting,
            )?;
        }
        key_files::write_atomically(
            &dir.join(CERTIFICATE_FILE),
            &restored.certificate_pem,
            WriteMode::Replace,
        )?;
        key_files::write_atomically(&dir.join(KEY_FILE), &self.key, WriteMode::Replace)?;
        drop(lock);
        Authority::open_or_create(dir)?.summary(self)
    }
}

const SCHEMA: &str = "muster.key-backup/1";
