//! Recognises environment variables that hold secrets.

/// Returns whether a variable looks like a password, token or key, by its name or its value.
pub fn is_secret(name: &str, value: &str) -> bool {
    let upper = name.to_ascii_uppercase();
    let is_secret_word = |word: &str| {
        let word = word.trim_end_matches(|letter: char| letter.is_ascii_digit());
        SECRET_WORDS.split(' ').any(|known| word == known)
            || SECRET_SUFFIXES.split(' ').any(|suffix| word.ends_with(suffix))
    };
    // An exported shell function is code, whatever its name and its variables are called.
    let is_function = name.starts_with("BASH_FUNC_");
    let has_secret_name = upper.split('_').any(is_secret_word) || name.starts_with("RCLONE_");
    // A small number is a setting, as in `N_PASS=3`.
    let is_small_number = value.parse::<u8>().is_ok_and(|number| number < 100);
    has_secret_name
        && !is_function
        && !is_small_number
        && !HARMLESS.split(' ').any(|known| name == known)
        || value.to_ascii_lowercase().contains("password=") && !is_function
        || value.contains("PRIVATE KEY")
        || has_url_with_password(value)
}

/// Returns whether a variable names a network proxy. A daemon needs it even if it is a secret.
pub fn is_proxy(name: &str) -> bool {
    name.to_ascii_uppercase().ends_with("_PROXY")
}

/// Web services also accept a token in place of the user's name.
fn has_url_with_password(value: &str) -> bool {
    value.match_indices("://").any(|(index, separator)| {
        let authority = value[index + separator.len()..].split('/').next().unwrap_or_default();
        let is_web = value[..index].ends_with("http") || value[..index].ends_with("https");
        authority.rsplit_once('@').is_some_and(|(login, _)| is_web || login.contains(':'))
    })
}

/// Underscore-separated words that mark a variable name as secret.
const SECRET_WORDS: &str =
    "AUTH AUTHORIZATION COOKIE CONNECTION CREDS DSN JWT PAT PW PWD PASS SAS SSHPASS WEBHOOK";
const SECRET_SUFFIXES: &str =
    "KEY TOKEN SECRET SECRETS PASSWORD PASSWD PASSPHRASE CREDENTIAL CREDENTIALS";
const HARMLESS: &str = "PWD SSH_AUTH_SOCK SSH_CONNECTION RCLONE_CONFIG GPG_KEY SORT_KEY GROUP_KEY \
    JOIN_KEY PRIMARY_KEY PARTITION_KEY CACHE_KEY";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_distinguished_from_settings() {
        let check = |variable: &str| {
            variable.split_once('=').is_some_and(|(name, value)| is_secret(name, value))
        };
        let secrets = "AWS_SECRET_ACCESS_KEY=x AWS_ACCESS_KEY_ID=x HF_TOKEN=x PGPASSWORD=x MYSQL_PWD=x \
                       api_key2=x SLURM_JWT=x DATABASE=pg://me:x@db/a RCLONE_S3_ENDPOINT=x \
                       https_proxy=http://me:x@proxy REMOTE=https://x@host/a";
        let settings = "LANG=C PYTHONPATH=/a LOADEDMODULES=gcc TOKENIZERS_PARALLELISM=0 MUSTER_KEYS=/k \
                        SSH_AUTH_SOCK=/s INDEX=https://a/b@c LM_LICENSE_FILE=27000@host AWS_REGION=a \
                        REMOTE=ssh://git@host:22/a SORT_KEY=name N_PASS=3 BASH_FUNC_key_of%%=x";
        assert_eq!(secrets.split(' ').find(|variable| !check(variable)), None);
        assert_eq!(settings.split(' ').find(|variable| check(variable)), None);
    }
}
