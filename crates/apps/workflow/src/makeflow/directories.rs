//! Guesses which output directories a rule's command creates itself. Muster must not create those
//! in advance, or commands such as `mkdir` would fail.

use muster_proto::text::script::{Word, nested_words, text_of};

/// Strips a leading `./` and trailing slashes from a name.
pub fn plain_name(name: &str) -> &str {
    let plain = name.trim_start_matches("./").trim_end_matches('/');
    if plain.is_empty() { name } else { plain }
}

/// Returns a path's ancestor directories, outermost first.
pub fn directories_above(name: &str) -> impl DoubleEndedIterator<Item = &str> {
    let name = plain_name(name);
    name.match_indices('/')
        .map(move |(end, _)| &name[..end])
        .filter(|ancestor| !ancestor.is_empty())
}

/// Returns the outermost ancestor directory of `output` that `command` appears to create.
/// Recognises `mkdir DIR` without `-p`, and `cp`, `mv` or `ln` with the target `DIR`.
pub fn created_directory<'a>(command: &str, output: &'a str) -> Option<&'a str> {
    let creates = |directory: &str, simple_command: &[Word]| {
        let arguments = simple_command.iter().filter(|word| word.redirection.is_none());
        let texts = Vec::from_iter(arguments.map(|word| text_of(&word.parts)));
        let words = texts.iter().map(String::as_str);
        let mut words = words.skip_while(|word| ["then", "else", "do", "{"].contains(word));
        let program = words.next().and_then(|path| path.rsplit('/').next());
        let (options, operands): (Vec<&str>, Vec<&str>) =
            words.partition(|word| word.starts_with('-'));
        match (program, &operands[..]) {
            (Some("mkdir"), _) => {
                options.iter().all(|option| !option.contains('p'))
                    && operands.iter().any(|operand| plain_name(operand) == directory)
            }
            (Some("cp" | "mv" | "ln"), [source, target]) => {
                // `cp -r a out` creates `out` if it is missing, and otherwise creates `out/a`. So
                // if the rule's output is `out/a` or lies below it, the command expects `out` to
                // exist. A wildcard source suggests the same.
                let copied_into = format!(
                    "{directory}/{}/",
                    plain_name(source).rsplit('/').next().unwrap_or_default()
                );
                target.trim_start_matches("./") == directory
                    && !source.contains(['*', '?', '[', '$'])
                    && !format!("{}/", plain_name(output)).starts_with(&copied_into)
            }
            _ => false,
        }
    };
    let words = if output.contains('/') { nested_words(command) } else { Vec::new() };
    let simple_commands = || words.chunk_by(|_, next| !next.begins_command);
    directories_above(output).find(|directory| {
        simple_commands().any(|simple_command| creates(directory, simple_command))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_directories_that_the_command_creates() {
        for (command, output, expected) in [
            ("mkdir out && echo a > out/a", "out/a", Some("out")),
            ("true; /bin/mkdir './a/b/'", "./a/b/c", Some("a/b")),
            ("cp -r template run", "run/conf", Some("run")),
            ("mkdir -p out; touch out/a", "out/a", None),
            ("cp data/a out", "out/a", None),
            ("mv *.txt out", "out/a.txt", None),
            ("echo 'first; mkdir out'", "out/a", None),
            ("mkdir 'my out' 2> log", "my out/a", Some("my out")),
            ("solve --outdir out", "out/a", None),
        ] {
            assert_eq!(created_directory(command, output), expected, "{command}");
        }
    }
}
