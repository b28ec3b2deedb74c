//! Recognises environment variables that hold secrets.

/// Returns whether a variable looks like a password, token or key, by its name or its value.
pub fn is_secret(name: &str, value: &str) -> bool {
    let upper = name.to_ascii_uppercase();
    let is_secret_word = |word: &str| {
        let word = word.trim_end_matches(|letter: char| letter.is_ascii_digit());
        SECRET_WORDS.split(' ').any(|known| word == known)
            || SECRET_SUFFIXES.split(' ').any(|suffix| word.ends_with(suffix))
    };
    // Do not treat proxy URLs as secret even if they contain a login, because a daemon behind a
    // proxy cannot start without them.
    let is_harmless = HARMLESS.contains(&name) || upper.ends_with("_PROXY");
    // A value that starts with `() {` is an exported shell function, not a password.
    !is_harmless
        && (upper.split('_').any(is_secret_word)
            || name.starts_with("RCLONE_")
            || value.contains("PRIVATE KEY")
            || value.to_ascii_lowercase().contains("password=") && !value.starts_with("() {")
            || has_url_with_login(value))
}

/// Returns whether a variable gives access to an object store. Jobs must not inherit it.
pub(super) fn is_storage_credential(name: &str, value: &str) -> bool {
    STORAGE_PREFIXES.split(' ').any(|prefix| name.starts_with(prefix)) && is_secret(name, value)
}

fn has_url_with_login(value: &str) -> bool {
    let mut authorities = value.split("://").skip(1).filter_map(|rest| rest.split('/').next());
    authorities.any(|authority| authority.contains('@'))
}

/// Underscore-separated words that mark a variable name as secret.
const SECRET_WORDS: &str =
    "AUTH AUTHORIZATION COOKIE CONNECTION CREDS DSN JWT PAT PW PWD PASS SAS SSHPASS WEBHOOK";
const SECRET_SUFFIXES: &str =
    "KEY TOKEN SECRET SECRETS PASSWORD PASSWD PASSPHRASE CREDENTIAL CREDENTIALS";
const HARMLESS: [&str; 5] = ["PWD", "SSH_AUTH_SOCK", "SSH_CONNECTION", "RCLONE_CONFIG", "GPG_KEY"];
/// Prefixes of the credential variables that rclone's `env_auth` option reads.
const STORAGE_PREFIXES: &str = "AWS_ AZURE_ GOOGLE_APPLICATION_ OS_ ST_ OCI_ B2_ QS_";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_distinguished_from_settings() {
        let check = |variable: &str| {
            variable.split_once('=').is_some_and(|(name, value)| is_secret(name, value))
        };
        let secrets = "AWS_SECRET_ACCESS_KEY=x AWS_ACCESS_KEY_ID=x HF_TOKEN=x PGPASSWORD=x MYSQL_PWD=x \
                       api_key2=x SLURM_JWT=x DATABASE=pg://me:x@db/a RCLONE_S3_ENDPOINT=x";
        let settings = "LANG=C PYTHONPATH=/a LOADEDMODULES=gcc TOKENIZERS_PARALLELISM=0 MUSTER_KEYS=/k \
                        SSH_AUTH_SOCK=/s INDEX=https://a/b@c LM_LICENSE_FILE=27000@host AWS_REGION=a";
        assert_eq!(secrets.split(' ').find(|variable| !check(variable)), None);
        assert_eq!(settings.split(' ').find(|variable| check(variable)), None);
    }
}
