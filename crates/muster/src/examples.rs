//! Three usage examples per command, shown in `--help` and in the manual pages.

use clap::Command;

/// Adds the examples to the subcommands of `command`.
pub fn add_examples(command: Command) -> Command {
    examples().fold(command, |command, (path, examples)| {
        let text = format!("Examples:\n  {}", examples.join("\n  "));
        add_help_text(command, path, &text)
    })
}

/// Adds a text to the help of the subcommand at `path`, such as `sim run`.
fn add_help_text(command: Command, path: &str, text: &str) -> Command {
    match path.split_once(' ') {
        Some((first, rest)) => {
            command.mut_subcommand(first, |command| add_help_text(command, rest, text))
        }
        None => command.mut_subcommand(path, |command| command.after_help(text.to_owned())),
    }
}

/// Each command, followed by its indented examples.
const EXAMPLES: &str = "
run
    muster run --in-place gzip -k {} ::: *.txt
    muster run --input . --output . -- python3 fit.py {} ::: 1 2 3
    muster run --output {.}.png -- convert {} {.}.png ::: *.jpg
runs
    muster runs
    muster runs last
    muster runs 12 --json
disk
    muster disk
    muster disk --clean
    muster disk --json
exec
    muster exec make test
    make -j 8 SHELL='muster exec sh'
    muster exec --on first --cores 4 ./simulate a.conf
demo
    muster demo
    muster demo federation
    muster demo --sites 2 --workers 4 --rounds 10 --output-dir muster-demo
submit
    muster submit ./simulate {} ::: *.conf
    muster submit --cores 4 --retries 2 --output {.}.out -- ./simulate {} ::: *.conf
    muster submit --wait --array 1-100 ./simulate --seed {}
wait
    muster wait here
    muster wait 1-100 --timeout 2h --output-dir results
    muster wait 17 19 --json
status
    muster status
    muster status --tasks failed
    muster status --tasks here --csv > tasks.csv
report
    muster report
    muster report last -o report.html
    muster report first --csv tables --svg figures
timeline
    muster timeline
    muster timeline last -o trace.json
    muster timeline first -o first.json
events
    muster events --follow
    muster events last
    muster events first | grep task_ended
workers
    muster workers
    muster workers --project first --site campus
    muster workers --pool gpu --json
top
    muster top
    muster top --project first
    muster top --master 127.0.0.1:9123
usage
    muster usage
    muster usage --by person --since 30d
    muster usage --by program,host --csv > usage.csv
web
    muster web
    muster web --project first --listen 127.0.0.1:8080
    muster web --master 127.0.0.1:9123
update
    muster update here --time-limit 48h --memory 8G
    muster update @fold --hold
    muster update 1-100 --release -j 20
cancel
    muster cancel here
    muster cancel 47 48
    muster cancel 1-100:2
explain
    muster explain 17
    muster explain last
    muster explain MU0504
retry
    muster retry failed
    muster retry --run last
    muster retry here --project first
shell
    muster shell 17
    muster shell 17 ls -l
    muster shell 17 --project first
drain
    muster drain node7
    muster drain node7 node8 --for 2h
    muster drain campus --from 'Fri 18:00' --for 3h
undrain
    muster undrain node7
    muster undrain node7 node8
    muster undrain campus --project first
logs
    muster logs 17
    muster logs . > results.txt
    muster logs 17 --follow --stderr
master
    muster master --project first
    muster master --project first --listen 0.0.0.0:9123
    muster master --project first --standby --catalog a.example.org:9097
master backup
    muster master backup fold.backup
    muster master backup /backups/fold --project fold
    muster master backup fold.backup --json
master restore
    muster master restore fold.backup
    muster master restore fold.backup --dry-run
    muster master restore fold.backup --state-dir /srv/fold
master hand-over
    muster master hand-over
    muster master hand-over --project fold
    muster master hand-over --master host1:9123 --catalog host3:9097
master allow-standby
    muster master allow-standby host2
    muster master allow-standby host2 --project fold
    muster master allow-standby
master deny-standby
    muster master deny-standby host2
    muster master deny-standby host2 --project fold
    muster master deny-standby host2 --master host1:9123
pool add
    muster pool add local
    muster pool add slurm --max-workers 50 --time-limit 4h -- --partition long --account bio
    muster pool add ssh --site lab node1 node2 node3
pool list
    muster pool list
    muster pool list --json
    muster pool list --site campus
pool show
    muster pool show slurm
    muster pool show slurm --json
    muster pool show slurm --site campus
pool pause
    muster pool pause slurm
    muster pool pause slurm --site campus
    muster pool pause ssh
pool resume
    muster pool resume slurm
    muster pool resume slurm --site campus
    muster pool resume ssh
pool remove
    muster pool remove slurm
    muster pool remove slurm --keep-jobs
    muster pool remove slurm --site campus
pool try
    muster pool try slurm
    muster pool try ssh
    muster pool try slurm --site campus
pool log
    muster pool log slurm
    muster pool log slurm 4711
    muster pool log ssh muster-ssh-4d0087-1
foreman
    muster foreman --site campus --parent a.example.org:9123
    muster foreman --site campus --parent a.example.org:9123,b.example.org:9123
    muster foreman --site campus --projects 'fold-.*' --catalog a.example.org:9097
worker
    muster worker head.example.org:9124 --site campus
    muster worker head.example.org:9124 --site campus --cores 16 --memory 64G
    muster worker --site campus --catalog a.example.org:9097 --idle-timeout 10m
makeflow
    muster makeflow
    muster makeflow -j 4 --gc ref_cnt reads.makeflow
    muster makeflow -T slurm -B --partition=long reads.makeflow
allpairs
    muster allpairs images images ./compare
    muster allpairs -o distances.csv images images ./compare
    muster allpairs -o distances.npy --symmetric -T slurm images images ./compare
wavefront
    muster wavefront ./cell 100 100 borders results
    muster wavefront -o table.csv ./cell 100 100 borders results
    muster wavefront -T wq -p 9123 ./cell 100 100 borders results
sand compress
    muster sand compress reads.fa reads.cfa
    muster sand compress -q reads.fa reads.cfa
    muster sand compress -c gatekeeper.fa reads.cfa
sand filter
    muster sand filter reads.cfa pairs.cand
    muster sand filter -k 16 -w 10 reads.cfa pairs.cand
    muster sand filter -T slurm -s 10000 reads.cfa pairs.cand
sand align
    muster sand align pairs.cand reads.cfa overlaps.ovl
    muster sand align -q 0.04 --format ovl_new pairs.cand reads.cfa overlaps.ovl
    muster sand align -a sw -T slurm pairs.cand reads.cfa overlaps.ovl
links
    muster links ~/bin
    muster links bin
    muster links /opt/muster/bin
catalog start
    muster catalog start
    muster catalog start --join a.example.org:9097
    muster catalog start --http
catalog status
    muster catalog status
    muster catalog status --json
    muster catalog status --catalog a.example.org:9097
catalog members
    muster catalog members
    muster catalog members --json
    muster catalog members --catalog a.example.org:9097
catalog add
    muster catalog add d.example.org:9097
    muster catalog add 192.0.2.4:9097
    muster catalog add d.example.org:9097 --catalog a.example.org:9097
catalog remove
    muster catalog remove c
    muster catalog remove c.example.org:9097
    muster catalog remove c --catalog a.example.org:9097
catalog snapshot
    muster catalog snapshot settings.json
    muster catalog snapshot /backup/catalog.json
    muster catalog snapshot settings.json --catalog a.example.org:9097
catalog restore
    muster catalog restore settings.json
    muster catalog restore /backup/catalog.json
    muster catalog restore settings.json --catalog a.example.org:9097
catalog get
    muster catalog get stage
    muster catalog get stage --json
    muster catalog get stage --stale
catalog put
    muster catalog put stage 3
    muster catalog put first 2.5 --kind weight
    muster catalog put stage 3 --json
catalog cas
    muster catalog cas stage 0 begun
    muster catalog cas stage 3 done
    muster catalog cas stage 3 done --json
catalog del
    muster catalog del stage
    muster catalog del stage --version 3
    muster catalog del first --kind weight
catalog list
    muster catalog list
    muster catalog list 'stage*' --json
    muster catalog list --kind weight
catalog watch
    muster catalog watch
    muster catalog watch 'stage*' --json
    muster catalog watch --kind project --count 1
up
    muster up lab
    muster up lab -- --partition long --account bio
    muster up lab --max-workers 50 --time-limit 4h --cores 8
down
    muster down
    muster down lab
    muster wait here && muster down
service install
    muster service install master --project first
    muster service install foreman --site campus --parent a.example.org:9123
    muster service install catalog start
service restart
    muster service restart muster-master-first
    muster service restart muster-foreman-campus
    muster service restart muster-catalog
service remove
    muster service remove muster-master-first
    muster service remove muster-foreman-campus
    muster service remove muster-catalog
service list
    muster service list
    muster service list | grep 'does not run'
    muster service list | wc -l
service start
    muster service start muster-master-first
    muster service start muster-foreman-campus
    muster service start muster-catalog
projects
    muster projects
    muster projects 'fold.*' --json
    muster projects --stale
data push
    muster data push genome.fa --to nd
    muster data push nd:genomes/hg38.fa --to lab,campus
    muster data push *.db --to nd --project first
key invite
    muster key invite --role foreman --site nd
    muster key invite --role worker --site lab --uses 20 --valid 12h > token
    muster key invite --role submitter --name carol
key list
    muster key list
    muster key list --json
    muster key list --keys ~/other-keys
key revoke
    muster key revoke carol --reason stolen
    muster key revoke nd
    muster key revoke 3f9a6c0b12de
key backup
    muster key backup keys.backup
    muster key backup /media/usb/muster.backup
    muster key backup keys.backup --keys ~/other-keys
key restore
    muster key restore keys.backup
    muster key restore keys.backup --replace
    muster key restore keys.backup --keys ~/other-keys
key rotate
    muster key rotate
    muster key list
    muster key rotate --finish
join
    muster join
    muster join --token-file token
    muster join --name carol-laptop
net check
    muster net check
    muster net check login.example.org:9123
    muster net check --project first --json
site add
    muster site add nd --ssh nd-login --pool slurm --replica --standby
    muster site add nd --max-workers 50 -- --partition long --account bio
    muster site add closed --ssh me@hpc.example.org --tunnel
site remove
    muster site remove nd
    muster site remove nd --ssh me@login2.example.org
    muster wait here && muster site remove nd
site forget
    muster site forget nd
    muster site forget nd --project first
    muster site forget nd --master a.example.org:9123
site stop
    muster site stop --reason maintenance
    muster site stop --now
    muster site stop --site campus
site start
    muster site start
    muster site start --site campus
    muster site start --state-dir /srv/muster/foreman
site rules
    muster site rules
    muster site rules --site campus
    muster site rules --state-dir /srv/muster/foreman
sites
    muster sites
    muster sites --json
    muster sites --stale
bench dispatch
    muster bench dispatch
    muster bench dispatch --tasks 10000 --json
    muster bench dispatch --null --workers 4
bench files
    muster bench files
    muster bench files --percent 10
    muster bench files --json
bench catalog
    muster bench catalog
    muster bench catalog --replicas 5
    muster bench catalog --clients 8 --json
bench transfer
    muster bench transfer
    muster bench transfer --delay 40 --loss 0.1
    muster bench transfer --bytes 1G --files 4 --json
bench scale
    muster bench scale
    muster bench scale --workers 48 --seconds 2 --foremen 0,1
    muster bench scale --workers 1000 --foremen 0 --json
bench wide-area
    muster bench wide-area
    muster bench wide-area --shape chains --delay 100
    muster bench wide-area --rate 20 --rounds 1 --json
sim run
    muster sim run folding-at-work
    muster sim run folding-at-work --seed 7 -o report.html
    muster sim run mine.toml --set fast_abort=1.5,2,3
sim compare
    muster sim compare flat-vs-hierarchy
    muster sim compare mine.toml other.toml
    muster sim compare campuses mine.toml -o compare.html
sim keys
    muster sim keys
    muster sim keys | grep -A9 pool
    muster sim keys > keys.txt
sim list
    muster sim list
    muster sim list --json
    muster sim list | sort
sim show
    muster sim show campuses
    muster sim show campuses > mine.toml
    muster sim show folding-at-work
sim validate
    muster sim validate
    muster sim validate --workload churn
    muster sim validate --keep measured --json
sim from
    muster sim from first > first.toml
    muster sim from last > last.toml
    muster sim from /backup/first > first.toml
sim replay
    muster sim replay ~/.local/state/muster/masters/first
    muster sim replay ~/.local/state/muster/masters/first --algorithm files
    muster sim replay ~/.local/state/muster/masters/first --set fast_abort=1.5,2
sim makeflow
    muster sim makeflow Makeflow
    muster sim makeflow Makeflow -j 8 --json
    muster sim makeflow Makeflow --seconds 60 --seconds map=300
sim chaos
    muster sim chaos
    muster sim chaos --seeds 200 --profile network
    muster sim chaos --first 17 --seeds 1 --verbose
journal verify
    muster journal verify ~/.local/state/muster/masters/first
    muster journal verify ~/.local/state/muster/foremen/campus
    muster journal verify /backup/first/journal
journal export
    muster journal export ~/.local/state/muster/masters/first
    muster journal export /backup/first/journal > first.jsonl
    muster journal export ~/.local/state/muster/foremen/campus | head
completions
    muster completions bash > ~/.local/share/bash-completion/completions/muster
    muster completions zsh > ~/.zfunc/_muster
    muster completions fish > ~/.config/fish/completions/muster.fish
man
    muster man ~/.local/share/man/man1
    muster man . && man ./muster-run.1
    muster man /usr/local/share/man/man1
version
    muster version
    muster --version
    ssh head.example.org muster version
";

/// Returns each command with its examples.
fn examples() -> impl Iterator<Item = (&'static str, Vec<&'static str>)> {
    let mut lines = EXAMPLES.trim().lines().peekable();
    std::iter::from_fn(move || {
        let command = lines.next()?;
        let is_example = |line: &&str| line.starts_with(' ');
        let examples = std::iter::from_fn(|| lines.next_if(is_example));
        Some((command, examples.map(str::trim).collect()))
    })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::{Path, PathBuf};

    use clap::CommandFactory;
    use clap::error::ErrorKind;

    use crate::Muster;

    use super::*;

    /// Returns the paths of all visible, runnable subcommands, such as `sim run`.
    fn commands(prefix: &str, command: &Command) -> Vec<String> {
        let subcommands = command.get_subcommands().filter(|command| !command.is_hide_set());
        let subcommands = subcommands.flat_map(|command| {
            let path = format!("{prefix}{}", command.get_name());
            let mut all = commands(&format!("{path} "), command);
            all.extend((!command.is_subcommand_required_set()).then_some(path));
            all
        });
        subcommands.collect()
    }

    /// Parses a command line up to the first shell operator.
    fn parse(line: &str) -> Result<clap::ArgMatches, clap::Error> {
        let end = line.find([';', '|', '>', '&']).unwrap_or(line.len());
        let args = line[..end].split_whitespace();
        let args = args.map(|word| word.trim_matches('\''));
        add_examples(Muster::command()).try_get_matches_from(args)
    }

    /// Returns all Markdown files below a directory.
    fn documents(directory: &Path) -> Vec<PathBuf> {
        let entries = fs::read_dir(directory).expect("the documentation directory is readable");
        let paths = entries.map(|entry| entry.expect("the directory entry is readable").path());
        let found =
            paths.flat_map(|path| if path.is_dir() { documents(&path) } else { vec![path] });
        found.filter(|path| path.extension().is_some_and(|extension| extension == "md")).collect()
    }

    #[test]
    fn documented_commands_and_options_exist() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let mut pages = documents(&root.join("docs"));
        pages.push(root.join("README.md"));
        let mut checked = 0;
        for page in pages {
            let text = fs::read_to_string(&page).expect("the Markdown file is readable");
            // The text between each pair of backticks.
            let spans = text.lines().flat_map(|line| line.split('`').skip(1).step_by(2));
            // Skip placeholders such as `muster COMMAND`. Only unknown commands and options are
            // errors, because prose may omit required arguments.
            let is_command = |span: &&str| {
                let word = span.strip_prefix("muster ").and_then(|rest| rest.chars().next());
                word.is_some_and(|first| first.is_ascii_lowercase())
            };
            for span in spans.filter(is_command) {
                checked += 1;
                let unknown = parse(span).err().filter(|error| {
                    matches!(
                        error.kind(),
                        ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand
                    )
                });
                assert!(unknown.is_none(), "{}: {span}: {unknown:?}", page.display());
            }
        }
        assert!(checked > 100, "{checked} commands were found");
    }

    #[test]
    fn every_command_has_three_valid_examples() {
        let mut with_examples: Vec<String> = examples().map(|(path, _)| path.to_owned()).collect();
        let mut all = commands("", &Muster::command());
        with_examples.sort();
        all.sort();
        assert_eq!(with_examples, all);
        for (path, examples) in examples() {
            assert_eq!(examples.len(), 3, "{path}");
            for example in examples {
                let Some(start) = example.find("muster ") else {
                    panic!("{example:?} does not run muster")
                };
                let parsed = parse(&example[start..]);
                let shows_version =
                    parsed.as_ref().is_err_and(|error| error.kind() == ErrorKind::DisplayVersion);
                assert!(parsed.is_ok() || shows_version, "{path}: {example}: {parsed:?}");
            }
        }
    }
}
