//! Resolves the input options `--input`, `--unpack`, `--software`, `--url` and `--piece`, and adds
//! their files to a task's sandbox.
//!
//! An option's value is `PATH` or `PATH=NAME`. Both parts may contain `=`, so a value can have
//! several *splits*: `a=b` is either the file `a=b`, or the file `a` renamed to `b`.
//!
//! A value may contain placeholders such as `{}`. They are filled from a row.

use std::io;
use std::path::{Path, PathBuf};

use muster_proto::os_text::local_path;
use muster_proto::task::{Dependency, FileRef, InputFile, InputKind};
use muster_store::glob::PathPattern;
use muster_study::paths::normalize;

use super::directory_files::list_current_dir;
use super::generated_files::parse_piece;
use super::sandbox_files::SandboxFiles;
use super::{EnsembleError, InputFiles, PlannedInput, escape_pattern};
use crate::arguments::{ArgumentSources, CommandWord, PlaceholderText, Row};
use crate::input_pattern::{is_input_pattern, matching_paths};
use crate::sandbox_name::{SandboxName, outside_relative_name, parse_name};

/// An input option. Its path and name may contain placeholders.
#[derive(Debug)]
pub(super) struct InputOption {
    /// The ways to split the option's value into a path and a name, longest path first. Never
    /// empty.
    splits: Vec<SplitInput>,
}

/// An input option split into a path and a name.
#[derive(Debug)]
struct SplitInput {
    kind: InputOptionKind,
    path: PlaceholderText,
    /// The name in the sandbox, if one is given.
    name: Option<PlaceholderText>,
}

/// The option that declared the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InputOptionKind {
    /// `--input`: a file or directory.
    Path,
    /// `--unpack`: an archive that is unpacked in the sandbox.
    Archive,
    /// `--software`: the packaged environment in which the program runs.
    Software,
    /// `--url`: a file that is fetched.
    Url,
    /// `--piece`: a range of bytes of a file.
    Piece,
}

impl InputOption {
    /// Creates the input for `--software PATH`.
    pub(super) fn of_software(path: &str) -> InputOption {
        let sources = ArgumentSources::default();
        let splits = vec![SplitInput::new(InputOptionKind::Software, path, None, &sources)];
        InputOption { splits }
    }

    /// Parses `PATH` or `PATH=NAME`. Both parts may contain `=`, so `a=b=c` could name the path
    /// `a=b=c`, `a=b` or `a`. All splits are kept, and each task uses the longest path that exists.
    pub(super) fn parse(
        kind: InputOptionKind,
        text: &str,
        sources: &ArgumentSources,
    ) -> InputOption {
        let split = |(path, name)| SplitInput::new(kind, path, name, sources);
        let splits = split_input(text).map(split).collect();
        InputOption { splits }
    }

    /// Creates an input called `name` that is fetched from `url`.
    pub(super) fn from_url(name: &str, url: &str, sources: &ArgumentSources) -> InputOption {
        let splits = vec![SplitInput::new(InputOptionKind::Url, url, Some(name), sources)];
        InputOption { splits }
    }

    /// Returns whether the input differs from task to task.
    pub(super) fn has_placeholders(&self) -> bool {
        let SplitInput { path, name, .. } = &self.splits[0];
        path.has_placeholders() || name.as_ref().is_some_and(PlaceholderText::has_placeholders)
    }

    /// Converts `--input data.txt` to the command argument `data.txt`, so that callers can treat
    /// both ways of naming a file alike. Returns `None` unless the option is a plain `--input` path
    /// or glob without `=NAME`.
    pub(super) fn as_word(&self, row: &Row) -> Option<CommandWord> {
        let only_split = Some(&self.splits[0])
            .filter(|split| split.kind == InputOptionKind::Path && self.splits.len() == 1)?;
        let mut word = CommandWord::literal(only_split.path.fill(row));
        word.pattern = Some(only_split.path.fill_with(row, escape_pattern))
            .filter(|pattern| is_input_pattern(pattern));
        Some(word)
    }

    /// Returns the source path of an input that is converted on its way to the sandbox: renamed,
    /// unpacked or limited to a byte range.
    pub(super) fn converted_path(&self, row: &Row) -> Option<String> {
        let shortest = self.splits.last().filter(|_| self.as_word(row).is_none())?;
        shortest.file_path(row)
    }

    /// Returns whether no local file matches this input, but one of `predecessor_files` does.
    /// `predecessor_files` are outputs of the earlier tasks on which this task depends.
    pub(super) fn is_only_from_predecessors(
        &self,
        row: &Row,
        predecessor_files: &[Dependency],
    ) -> bool {
        let Some(word) = predecessor_files.first().and_then(|_| self.as_word(row)) else {
            return false;
        };
        let mut names = predecessor_files.iter().filter_map(Dependency::input_name);
        let exists_locally = word.pattern.as_ref().map_or_else(
            || local_path(&word.text).exists(),
            |pattern| matching_paths(pattern).is_ok(),
        );
        let pattern = PathPattern::new(&normalize(
            &word.pattern.unwrap_or_else(|| escape_pattern(&word.text)),
        ));
        !exists_locally && names.any(|name| pattern.covers(name.as_str()))
    }

    /// Adds the file, or the files below the directory, to a sandbox.
    ///
    /// The source path is expanded with `row`, and the name with `sandbox_row`. That is the same
    /// row as the task sees it, for example with `a.txt` in place of `../a.txt`.
    pub(super) fn add_to(
        &self,
        sandbox_files: &mut SandboxFiles,
        input_files: &mut InputFiles,
        row: &Row,
        sandbox_row: &Row,
    ) -> Result<(), EnsembleError> {
        self.choose_split(input_files, row).add_to(sandbox_files, input_files, row, sandbox_row)
    }

    /// Returns the sandbox names of the input's files. A pattern is not expanded, because it may
    /// match more files later.
    pub(super) fn names(&self, row: &Row, sandbox_row: &Row) -> Vec<String> {
        let pattern = self.splits[0].path.fill_with(row, escape_pattern);
        if is_input_pattern(&pattern) {
            return vec![pattern];
        }
        self.plan(row, sandbox_row).into_iter().map(|input| input.name).collect()
    }

    /// Returns the files that the input names, without reading them.
    pub(super) fn plan(&self, row: &Row, sandbox_row: &Row) -> Vec<PlannedInput> {
        // Find the first split that names local files. `matches` is `Some` if its path is a glob.
        let local_match = self.splits.iter().find_map(|split| {
            let source = split.file_path(row)?;
            let pattern = split.path.fill_with(row, escape_pattern);
            let matches = is_input_pattern(&pattern).then(|| matching_paths(&pattern).ok());
            let matches = matches.flatten().filter(|_| split.kind == InputOptionKind::Path);
            (matches.is_some() || local_path(&source).exists()).then_some((split, source, matches))
        });
        // A URL or a file at a site does not exist locally. Use the split at the last `=`, which
        // has index 1, or the only split if the value has no `=`.
        let fallback_split = &self.splits[self.splits.len().min(2) - 1];
        let (split, source, matches) =
            local_match.unwrap_or_else(|| (fallback_split, fallback_split.path.fill(row), None));
        let explicit_name = split.name.as_ref().map(|name| name.fill(sandbox_row));
        let default_name = |path: &str| {
            let name =
                SandboxName::of(path).map(|sandbox_name| sandbox_name.name.as_str().to_owned());
            name.unwrap_or_else(|_| path.to_owned())
        };
        let Some(matches) = matches else {
            let name = explicit_name.unwrap_or_else(|| match split.kind {
                InputOptionKind::Archive => strip_archive_extension(&default_name(&source)),
                InputOptionKind::Path
                | InputOptionKind::Software
                | InputOptionKind::Url
                | InputOptionKind::Piece => default_name(&source),
            });
            return vec![PlannedInput { name, source }];
        };
        let to_input = |(source, relative_path): (String, String)| PlannedInput {
            name: explicit_name
                .as_ref()
                .map_or_else(|| default_name(&source), |dir| format!("{dir}/{relative_path}")),
            source,
        };
        matches.into_iter().map(to_input).collect()
    }

    /// Returns the split whose path exists. Looks for a local path, then for a glob with matches,
    /// and then for a file at a site. Falls back to the longest path, so that the error message
    /// shows all of it.
    fn choose_split(&self, input_files: &mut InputFiles, row: &Row) -> &SplitInput {
        if let [only] = &self.splits[..] {
            return only;
        }
        let paths = self.splits.iter().filter_map(|split| Some((split, split.file_path(row)?)));
        let paths: Vec<(&SplitInput, String)> = paths.collect();
        let local_split = paths.iter().find(|(_, path)| local_path(path).exists());
        // Skip the first split, which has no `=NAME`, because each missing path costs another
        // request to the site.
        let find_remote = || {
            paths.iter().skip(1).find(|(_, path)| {
                FileRef::of_reference(path).is_some()
                    || input_files.find_at_site(path).is_some_and(|lookup| {
                        !lookup.is_err_and(|error| is_missing_at_site(&error))
                    })
            })
        };
        let find_glob = || {
            paths.iter().find(|(_, path)| is_input_pattern(path) && matching_paths(path).is_ok())
        };
        local_split
            .or_else(find_glob)
            .or_else(find_remote)
            .or(paths.first())
            .map_or(&self.splits[0], |(split, _)| split)
    }
}

/// Returns whether `error` means that the site has no such file. Only then is another split tried,
/// because other errors must reach the user.
fn is_missing_at_site(error: &std::io::Error) -> bool {
    matches!(
        error.get_ref().and_then(|cause| cause.downcast_ref()),
        Some(muster_proto::wire::DataUnavailable::NoFile)
    )
}

impl SplitInput {
    fn new(
        kind: InputOptionKind,
        path: &str,
        name: Option<&str>,
        sources: &ArgumentSources,
    ) -> SplitInput {
        SplitInput {
            kind,
            path: PlaceholderText::new(path, sources),
            name: name.map(|name| PlaceholderText::new(name, sources)),
        }
    }

    /// Returns the path of the source file, or `None` for a `--piece` with an invalid range.
    fn file_path(&self, row: &Row) -> Option<String> {
        let text = self.path.fill(row);
        if self.kind == InputOptionKind::Piece {
            return parse_piece(&text).map(|(source_path, _)| source_path.to_owned());
        }
        Some(text)
    }

    /// Adds the named file or directory, or all matches of the pattern.
    fn add_local_paths(
        &self,
        sandbox_files: &mut SandboxFiles,
        input_files: &mut InputFiles,
        row: &Row,
        sandbox_row: &Row,
    ) -> Result<(), EnsembleError> {
        let text = self.path.fill(row);
        if self.name.is_none() && text.split('/').all(|part| matches!(part, "" | ".")) {
            return add_current_dir(sandbox_files, input_files);
        }
        let name = self.name.as_ref().map(|name| name.fill(sandbox_row));
        // Wildcard characters that come from an argument are literal.
        let pattern = self.path.fill_with(row, escape_pattern);
        if !is_input_pattern(&pattern) {
            return add_local(sandbox_files, input_files, &text, name.as_deref());
        }
        let paths = matching_paths(&pattern)
            .map_err(|source| EnsembleError::File { path: PathBuf::from(&text), source })?;
        for (path, relative_path) in paths {
            if sandbox_files.excluded.covers(&path) {
                continue;
            }
            let name = name.as_ref().map(|dir| format!("{dir}/{relative_path}"));
            add_local(sandbox_files, input_files, &path, name.as_deref())?;
        }
        Ok(())
    }

    fn add_to(
        &self,
        sandbox_files: &mut SandboxFiles,
        input_files: &mut InputFiles,
        row: &Row,
        sandbox_row: &Row,
    ) -> Result<(), EnsembleError> {
        let text = self.path.fill(row);
        let path = Path::new(&text);
        let name_or = |default: &str| match &self.name {
            Some(name) => parse_name(&name.fill(sandbox_row)),
            None => Ok(SandboxName::of(default)?.name),
        };
        let file_error = |source| EnsembleError::File { path: PathBuf::from(&text), source };
        match self.kind {
            InputOptionKind::Path => {
                let path = &local_path(&text);
                // A reference, `site:DIGEST:BYTES`, names an earlier output that stayed at its
                // site.
                let reference = FileRef::of_reference(&text).filter(|_| self.name.is_some());
                let find_at_site = || input_files.find_at_site(&text).transpose();
                if let Some((file, kind)) = reference
                    .map_or_else(find_at_site, |file| Ok(Some((file, InputKind::Data))))
                    .map_err(file_error)?
                {
                    let default_name = text
                        .rsplit('/')
                        .find(|component| !matches!(*component, "" | "*"))
                        .unwrap_or(&text);
                    let name = name_or(default_name)?;
                    return sandbox_files.insert(input_files, name, path, vec![file], kind);
                }
                self.add_local_paths(sandbox_files, input_files, row, sandbox_row)
            }
            InputOptionKind::Archive => {
                let path = &local_path(&text);
                let (file, _) = input_files.add_file(path)?;
                let directory = strip_archive_extension(SandboxName::of(&text)?.name.as_str());
                let name = name_or(&directory)?;
                sandbox_files.insert(input_files, name, path, vec![file], InputKind::Archive)
            }
            InputOptionKind::Software => {
                let path = &local_path(&text);
                let (file, _) = input_files.add_file(path)?;
                let name = parse_name(&format!(".software-{}", file.digest))?;
                let kind = InputKind::Data;
                sandbox_files.software = Some(Box::new(InputFile { name, file, kind }));
                Ok(())
            }
            InputOptionKind::Url => {
                let file = input_files.add_url(&text).map_err(file_error)?;
                let name = name_or(&text)?;
                sandbox_files.insert(input_files, name, path, vec![file], InputKind::Data)
            }
            InputOptionKind::Piece => {
                let invalid = || io::Error::other("write a piece as PATH:FIRST-LAST");
                let (source_path, (first, last)) =
                    parse_piece(&text).ok_or_else(|| file_error(invalid()))?;
                let piece = input_files.add_piece(&local_path(source_path), first, last);
                let file = piece.map_err(file_error)?;
                let name = name_or(source_path)?;
                sandbox_files.insert(input_files, name, path, vec![file], InputKind::Data)
            }
        }
    }
}

/// Adds a local file or directory under `name`, or under a name derived from its path.
fn add_local(
    sandbox_files: &mut SandboxFiles,
    input_files: &mut InputFiles,
    text: &str,
    name: Option<&str>,
) -> Result<(), EnsembleError> {
    let path = &local_path(text);
    if let Some(name) = name {
        return sandbox_files.add_path(input_files, &parse_name(name)?, path);
    }
    sandbox_files.add_path(input_files, &SandboxName::of(text)?.name, path)?;
    // Let the task open `../a.txt` by that path too, not only as `a.txt`.
    outside_relative_name(text)
        .map_or(Ok(()), |name| sandbox_files.add_path(input_files, &name, path))
}

/// Returns the ways to split `PATH[=NAME]`, the longest path first.
pub(crate) fn split_input(text: &str) -> impl Iterator<Item = (&str, Option<&str>)> {
    let equals = text.rmatch_indices('=');
    let named = equals.map(|(offset, _)| (&text[..offset], Some(&text[offset + 1..])));
    std::iter::once((text, None)).chain(named)
}

/// Adds the contents of the current directory.
pub(super) fn add_current_dir(
    sandbox_files: &mut SandboxFiles,
    input_files: &mut InputFiles,
) -> Result<(), EnsembleError> {
    let current_dir = Path::new(".");
    let to_error = |source| EnsembleError::file(current_dir, source);
    for name in list_current_dir(&sandbox_files.excluded).map_err(to_error)? {
        sandbox_files.add_path(input_files, &parse_name(&name)?, &local_path(&name))?;
    }
    Ok(())
}

/// Returns the name of the directory into which an archive is unpacked.
pub(crate) fn strip_archive_extension(name: &str) -> String {
    let extensions = [".tar.gz", ".tgz", ".tar"].into_iter();
    let mut stems = extensions.filter_map(|extension| name.strip_suffix(extension));
    stems
        .find(|stem| !stem.is_empty() && !stem.ends_with('/'))
        .map_or_else(|| format!("{name}.unpacked"), str::to_owned)
}
