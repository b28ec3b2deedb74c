//! Generates random GNU parallel command lines, with their argument sources and input files.
//!
//! Commands are drawn from the lists of templates below. In a template, `@` stands for the position
//! of the file argument: `{@}` becomes `{}` if each task has one argument, and `{1}` otherwise.

use std::ffi::OsString;
use std::fmt;
use std::os::unix::ffi::OsStringExt as _;

use muster_proto::rng::Rng;

/// A command, its argument sources, and the files in its working directory.
#[derive(Default)]
pub struct Case {
    /// Paths and contents.
    pub files: Vec<(Vec<u8>, Vec<u8>)>,
    options: Vec<&'static str>,
    pub parallel_command: Vec<String>,
    pub muster_command: Vec<String>,
    /// The words after the command, such as `::: a b`.
    sources: Vec<Vec<u8>>,
    /// The files that the tasks write.
    pub outputs: Vec<String>,
    /// For a known difference from GNU parallel, the text that Muster's warning or error must
    /// contain.
    pub difference_message: Option<&'static str>,
}

/// The stems of file names. None contains a backslash, because Muster's `echo` interprets
/// backslashes as in `sh`.
const STEMS: [&[u8]; 20] = [
    b"s1",
    b"s2",
    b"liver.v2",
    b"two words",
    b"it's",
    b"a\"b",
    b"$HOME",
    b"A>G",
    b"x;y",
    b"a&b",
    b"[ab]",
    b"st*r",
    b"what?",
    b"{}",
    b"a=b",
    b"#1",
    b"~",
    b"caf\xc3\xa9",
    b"caf\xe9",
    b"(1)",
];

/// Arguments that name no file.
const VALUES: [&str; 14] = [
    "1",
    "20",
    "0",
    "0.5",
    "a b",
    "x.tar.gz",
    ".hidden",
    "d.x/plain",
    "d/e/",
    "*",
    "-v",
    "AbC_R1",
    "größe",
    "a:b",
];

/// Shell commands that read the file named by the first argument.
const FILE_COMMANDS: [&str; 22] = [
    "cat {@}",
    "wc -c < {@}",
    "cksum {@} ref.txt",
    "cat {=@ s/_R1/_R2/ =}",
    r"cat {=@ s:_R1\.(\w+)$:_R2.$1: =} | wc -c",
    "cat {=@ s/_R1.fq// =}_L*.txt | wc -l",
    "cat {=@ s/1.fq$// =}{1,2}.fq",
    "cat {@.}.f? ref.[st]xt",
    "dd if={@} status=none",
    "dd if=ref.txt bs=2 count=1 status=none; echo",
    "diff <(sort {@}) <(sort ref.txt) | wc -l",
    "printf '%s' \"$(cat ref.txt)\" `wc -c < {@}`",
    "[[ -s {@} ]] && echo full",
    "source ./settings.sh; echo $SETTING {@/}",
    "awk '{n += length($0)} END {print n}' {@}",
    "sed -n '/./{p;q}' {@}",
    "grep -cE '[0-9]{7}|.' {@}",
    "for f in parts/*.txt; do cat \"$f\" {@}; done",
    "while read -r line; do echo ${#line}; done < {@}",
    "cat parts/{1..2}.txt {@} 2>&1 |& cksum",
    "cat {@//}/beside.txt",
    "timeout 60 sh -c 'cat ref.txt'; cat <<< {@/.}",
];

/// Commands that print their arguments.
const PRINT_COMMANDS: [&str; 18] = [
    "printf '<%s>' {}",
    "printf '<%s>' {.} {/} {//} {/.}",
    "printf '<%s>' {1} {-1} {#}",
    "printf '<%s>' pre{1}post {1/.}.out",
    "echo x {} R{1,2} {a..c}",
    "echo -e 'a\\tb' {#}",
    "x={1}; printf '<%s>' \"${x%.*}\" \"${x//a/b}\" ${#x}",
    "a=({}); echo ${#a[@]} $(({#} * 2))",
    "printf '<%s>' '{\"n\": 1}' {1}",
    "printf '<%s>' {= s/a/X/g; s/^/-/ =}",
    r"printf '<%s>' {=1 s/(.)(.)/$2${1}/ =} {=-1 s/\W+/_/g =}",
    "printf '<%s>' {= s/x*/-/g =} {= s/B/[$&]/i =}",
    r"printf '<%s>' {= s{\.[^.]*$}{} =} {= s/.$// =}",
    "case {1} in *.fq) echo reads;; *) echo other;; esac",
    "function f { printf '<%s>' \"$@\"; }; f {}",
    "set -o pipefail; true | printf '<%s>' {1}",
    "printf '<%s>' {1} # {1} it's a comment",
    "printf '<%s>'",
];

/// Commands for `--plus`.
const PLUS_COMMANDS: [&str; 8] = [
    "printf '<%s>' {%.fq} {%%_.*} {1%R.*}",
    "printf '<%s>' {#s} {##.*/} {#.*a}",
    "printf '<%s>' {/R1/R2} {//a/o} {1/#s/t} {/%q/k}",
    "printf '<%s>' {..} {...} {/..} {/...}",
    "printf '<%s>' {+.} {+..} {+...} {+/}",
    "printf '<%s>' {:-none} {1:1} {:0:2}",
    "printf '<%s>' {^a} {^^[a-s]} {,A} {,,R}",
    "echo {##} {0#}",
];

/// Programs with their arguments, which mean the same with and without a shell.
const PLAIN_COMMANDS: [&str; 7] = [
    "cksum {@} ref.txt",
    "cat {=@ s/_R1/_R2/ =}",
    "dd if={@} status=none",
    "printf %s, {}",
    "printf %s, {1/.}.out --seed={#} {-1}",
    "printf %s, {.} {//}",
    "printf %s,",
];

/// Commands that Muster may interpret differently from GNU parallel, each with text that Muster's
/// message must then contain.
const KNOWN_DIFFERENCES: [(&str, &str); 9] = [
    ("echo {= $_=uc =}", "Perl"),
    ("echo {= s/(?<=s)1/2/ =}", "Perl"),
    ("echo {1} {7}", "{7}"),
    ("echo {1} out_{7}.txt", "{7}"),
    ("echo {1} '[0-9]{1}'", "{=1=}"),
    ("ls -d * | wc -l; echo {1}", "* matches only"),
    ("printf %s, {1} | wc -c", "'|'"),
    ("printf %s, {1}; true", "';'"),
    ("printf %s, {1} > /dev/null", "'>'"),
];

impl Case {
    /// Generates a case from `seed`.
    pub fn generate(seed: u64) -> Case {
        let mut rng = Rng::new(seed);
        let mut case = Case::default();
        for name in ["ref.txt", "beside.txt", "in/beside.txt", "parts/1.txt", "parts/2.txt"] {
            case.add_file(name.as_bytes());
        }
        case.files.push((b"settings.sh".to_vec(), b"SETTING=7\n".to_vec()));
        let has_files = rng.permille(600);
        let first_arguments =
            if has_files { case.draw_files(&mut rng) } else { draw_values(&mut rng) };
        let position = case.draw_sources(&mut rng, first_arguments);
        match rng.below(100) {
            0..5 => case.draw_difference(&mut rng),
            5..25 => {
                let template = rng.pick(if has_files {
                    &PLAIN_COMMANDS[..]
                } else {
                    // Skip the first three commands, which read files.
                    &PLAIN_COMMANDS[3..]
                });
                let command = template.replace('@', position);
                case.muster_command = command.split(' ').map(str::to_owned).collect();
                case.parallel_command.clone_from(&case.muster_command);
            }
            _ => case.draw_line(&mut rng, has_files.then_some(position)),
        }
        case
    }

    /// Returns the full argument list: the options, `command`, and the argument sources.
    pub fn arguments(&self, command: &[String]) -> Vec<OsString> {
        let options = self.options.iter().map(OsString::from);
        let sources = self.sources.iter().cloned().map(OsString::from_vec);
        options.chain(command.iter().map(OsString::from)).chain(sources).collect()
    }

    fn add_file(&mut self, path: &[u8]) {
        let contents = [b"of ", path, b"\nline 2\n"].concat();
        self.files.push((path.to_vec(), contents));
    }

    /// Adds up to three groups of four related files, and returns the first file in each group.
    fn draw_files(&mut self, rng: &mut Rng) -> Vec<Vec<u8>> {
        let start = rng.below(STEMS.len() as u64) as usize;
        let stems = STEMS.iter().cycle().skip(start).step_by(3);
        let mut arguments = Vec::new();
        for stem in stems.take(rng.between(1, 3) as usize) {
            let directory = rng.pick(&["", "", "./", "in/"]).as_bytes();
            for ending in ["_R1.fq", "_R2.fq", "_L1.txt", "_L2.txt"] {
                self.add_file(&[directory, stem, ending.as_bytes()].concat());
            }
            arguments.push([directory, stem, b"_R1.fq"].concat());
        }
        arguments
    }

    /// Adds random argument sources, in which `first_arguments` supplies each task's first argument. Returns
    /// the text that replaces `@` in templates: empty if tasks have one argument, and otherwise
    /// `1`.
    fn draw_sources(&mut self, rng: &mut Rng, first_arguments: Vec<Vec<u8>>) -> &'static str {
        // Kinds 0 to 4 give each task one argument, from `:::` or from a list file. The others give
        // it two: from the columns of a list file (5 to 7), from `-N 2` (9), or from a second
        // source (8, 10 and 11).
        let kind = rng.below(12);
        let second_arguments = draw_values(rng);
        let paired = |between: &[u8], end: &[u8]| {
            let pairs = first_arguments.iter().zip(second_arguments.iter().cycle());
            Vec::from_iter(pairs.flat_map(|(one, other)| [one, between, other, end].concat()))
        };
        let terminated_by = |end: &[u8]| {
            Vec::from_iter(first_arguments.iter().flat_map(|argument| [argument, end].concat()))
        };
        let (options, list_file): (&[&str], _) = match kind {
            0..3 => (&[], None),
            3 => (&[], Some(terminated_by(b"\n"))),
            4 => (&["-0"], Some(terminated_by(b"\0"))),
            5 => (&["--colsep", ","], Some(paired(b" , ", b"\n"))),
            6 => (&["--colsep", r"\t+"], Some(paired(b"\t\t", b"\n"))),
            7 => (
                &["--colsep", "[,%]", "--header", ":"],
                Some([b"file,n\n".to_vec(), paired(b"%", b"\n")].concat()),
            ),
            8 => (&["--link"], None),
            9 => (&["-N", "2"], None),
            _ => (&[], None),
        };
        self.options.extend(options);
        // With `-N`, the two programs treat `{}` inside a longer word differently. Muster then
        // advises writing `{1}, {2}`.
        self.difference_message = options.contains(&"-N").then_some("{1}, {2}");
        if let Some(list_file) = list_file {
            self.files.push((b"list".to_vec(), list_file));
            self.sources.extend([b"::::".to_vec(), b"list".to_vec()]);
        } else {
            self.sources.extend([b":::".to_vec()].into_iter().chain(first_arguments));
        }
        if matches!(kind, 8 | 10 | 11) {
            let separator = if kind == 11 { ":::+" } else { ":::" };
            self.sources.extend([separator.into()].into_iter().chain(second_arguments));
        }
        if kind < 5 { "" } else { "1" }
    }

    /// Generates a shell line of one or two commands. `position` is the text that replaces `@` in
    /// templates, or `None` if the arguments are not files.
    fn draw_line(&mut self, rng: &mut Rng, position: Option<&str>) {
        let has_plus = rng.permille(150);
        self.options.extend(has_plus.then_some("--plus"));
        let draw = |rng: &mut Rng| match position {
            _ if has_plus => (*rng.pick(&PLUS_COMMANDS)).to_owned(),
            Some(position) if rng.permille(700) => rng.pick(&FILE_COMMANDS).replace('@', position),
            Some(_) | None => (*rng.pick(&PRINT_COMMANDS)).to_owned(),
        };
        let mut line = draw(rng);
        // Extend only a line that has a placeholder, because otherwise the arguments are appended
        // to its end.
        if line.contains('{') {
            if rng.permille(400) {
                // The space is needed because, with `-N`, GNU parallel repeats all text adjacent to
                // a placeholder.
                line = format!("{line} \n{}", draw(rng));
            }
            if rng.permille(400) {
                let (operator, output) =
                    *rng.pick(&[(">", "{#}.out"), ("&>", "{#}.log"), ("| cat >", "o{#}")]);
                line = format!("( {line} \n) {operator} {output}");
                self.outputs.push(output.to_owned());
            }
        }
        self.parallel_command = vec![line.clone()];
        self.muster_command = vec![line.clone()];
        if line.contains('{') && rng.permille(150) {
            let shell = *rng.pick(&["bash -c", "bash --norc -O extglob -c", "bash -uo nounset -c"]);
            self.muster_command.splice(0..0, shell.split(' ').map(str::to_owned));
        }
    }

    fn draw_difference(&mut self, rng: &mut Rng) {
        let (command, message) = *rng.pick(&KNOWN_DIFFERENCES);
        self.muster_command = vec![command.to_owned()];
        self.parallel_command.clone_from(&self.muster_command);
        self.difference_message = Some(message);
    }
}

impl fmt::Debug for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list_file = self.files.iter().find(|(name, _)| name == b"list");
        let list_file = list_file.map(|(_, contents)| contents.escape_ascii().to_string());
        write!(f, "{:?}, list: {list_file:?}", self.arguments(&self.muster_command))
    }
}

fn draw_values(rng: &mut Rng) -> Vec<Vec<u8>> {
    Vec::from_iter((0..rng.between(1, 3)).map(|_| rng.pick(&VALUES).as_bytes().to_vec()))
}
