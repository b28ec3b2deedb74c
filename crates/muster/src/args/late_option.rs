//! Refuses one of Muster's options after the arguments, as in `muster run gzip ::: a b --in-place`.

use std::cell::LazyCell;

use muster_plan::arguments::InvalidArguments;
use muster_plan::ensemble::EnsembleError;

/// Checks the lists that follow `:::` in `command` for the options of `Options`.
///
/// # Errors
/// Fails if a list has such an option, unless it is evidently a list of options for the program,
/// such as `::: -a -l` or `::: -j1 -j2`.
pub fn refuse_late_option<Options: clap::Args>(command: &[String]) -> Result<(), EnsembleError> {
    let options = LazyCell::new(|| Options::augment_args(clap::Command::new("muster")));
    let is_option = |word: &&String| {
        let name = word.split('=').next().unwrap_or(word);
        if let Some(long) = name.strip_prefix("--") {
            let mut names =
                options.get_arguments().flat_map(clap::Arg::get_long_and_visible_aliases);
            return names.any(|names| names.contains(&long));
        }
        // A short option may have a number attached, as in `-j4`.
        let letter = name.trim_end_matches(|digit: char| digit.is_ascii_digit()).strip_prefix('-');
        letter.and_then(|letter| letter.parse().ok()).is_some_and(|letter: char| {
            options.get_arguments().any(|option| option.get_short() == Some(letter))
        })
    };
    for list in command.split(|word| word.starts_with(":::")).skip(1) {
        let words = Vec::from_iter(list.iter().filter(|word| !word.is_empty()));
        let has_only_options = words.iter().all(|word| word.starts_with('-'));
        let is_appended = words.last().is_some_and(is_option) && !is_option(&words[0]);
        if (is_appended || !has_only_options)
            && let Some(option) = words.into_iter().find(is_option)
        {
            return Err(InvalidArguments::LateOption(option.clone()).into());
        }
    }
    Ok(())
}
