//! Reads the two sets of files for an all-pairs comparison. Each set is given as a text file with
//! one path per line.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use muster_plan::arguments::plain_text;
use muster_proto::os_text::local_path;
use muster_proto::path::split_name;
use muster_session::FileError;

use super::compare::PairResult;

/// The two sets of files to compare.
#[derive(Debug)]
pub struct Sets {
    pub members: [Vec<SetMember>; 2],
    /// Member indices by name. A set may list a file several times.
    indices_by_name: [BTreeMap<Vec<u8>, Vec<usize>>; 2],
}

#[derive(Clone, Debug)]
pub struct SetMember {
    pub path: PathBuf,
    /// The name shown in results.
    pub name: String,
    /// The file name in a worker's sandbox.
    pub sandbox_name: String,
}

impl Sets {
    /// Reads both sets. Results show a member's base name, unless base names collide within the set
    /// or `use_full_paths` is set.
    pub fn read(files: [&Path; 2], use_full_paths: bool) -> Result<Sets, FileError> {
        let lists = [read_list(files[0])?, read_list(files[1])?];
        // Give each file a unique sandbox name, because a worker puts all files in one directory.
        let all_paths: BTreeSet<&String> = lists.iter().flatten().collect();
        let mut sandbox_names: BTreeMap<&str, String> = BTreeMap::new();
        let mut used_names = BTreeSet::new();
        for (index, path) in all_paths.into_iter().enumerate() {
            let mut name = split_name(path.trim_end_matches('/')).1.to_owned();
            while RESERVED_NAMES.contains(&&*name) || !used_names.insert(name.clone()) {
                name = format!("{index}_{name}");
            }
            sandbox_names.insert(path, name);
        }
        let members = lists.each_ref().map(|list| {
            let names: BTreeSet<&str> =
                list.iter().map(|path| split_name(path.trim_end_matches('/')).1).collect();
            let use_full_paths = use_full_paths || names.len() < list.len();
            let member = |path: &String| SetMember {
                path: local_path(path),
                name: if use_full_paths {
                    path.clone()
                } else {
                    split_name(path.trim_end_matches('/')).1.to_owned()
                },
                sandbox_name: sandbox_names.get(&**path).cloned().unwrap_or_default(),
            };
            list.iter().map(member).collect::<Vec<SetMember>>()
        });
        let indices_by_name = members.each_ref().map(|members| {
            let mut indices_by_name: BTreeMap<Vec<u8>, Vec<usize>> = BTreeMap::new();
            for (index, member) in members.iter().enumerate() {
                indices_by_name.entry(member.name.as_bytes().to_vec()).or_default().push(index);
            }
            indices_by_name
        });
        Ok(Sets { members, indices_by_name })
    }

    /// Parses lines of the form `NAME<tab>NAME<tab>RESULT`. Skips lines with unknown names.
    pub fn results<'a>(&'a self, text: &'a [u8]) -> impl Iterator<Item = PairResult<'a>> {
        let lines = text.split(|byte| *byte == b'\n').filter_map(|line| {
            let mut fields = line.splitn(3, |byte| *byte == b'\t');
            Some((
                self.indices_by_name[0].get(fields.next()?)?,
                self.indices_by_name[1].get(fields.next()?)?,
                fields.next()?,
            ))
        });
        lines.flat_map(|(first_indices, second_indices, result)| {
            first_indices.iter().flat_map(move |first| {
                second_indices.iter().map(move |second| PairResult {
                    column: *first,
                    row: *second,
                    text: result,
                })
            })
        })
    }

    /// Returns the files that appear in the result lines in `text`.
    pub fn files_with_results(&self, text: &[u8]) -> Vec<&Path> {
        let mut has_result = self.members.each_ref().map(|set| vec![false; set.len()]);
        for pair in self.results(text) {
            (has_result[0][pair.column], has_result[1][pair.row]) = (true, true);
        }
        let members = self.members.iter().flatten().zip(has_result.concat());
        Vec::from_iter(
            members.filter_map(|(member, is_present)| is_present.then_some(member.path.as_path())),
        )
    }

    /// Returns, for each member, the first index of the same file in the other set, if any.
    pub fn indices_in_other_set(&self) -> [Vec<Option<usize>>; 2] {
        [0, 1].map(|set| {
            let others = self.members[1 - set].iter().enumerate().rev();
            let indices: BTreeMap<&Path, usize> =
                others.map(|(index, member)| (&*member.path, index)).collect();
            self.members[set].iter().map(|member| indices.get(&*member.path).copied()).collect()
        })
    }
}

fn read_list(file: &Path) -> Result<Vec<String>, FileError> {
    let text = fs::read(file).map_err(|source| FileError::new(file, source))?;
    let text = plain_text(&text);
    let lines = text.lines().map(str::trim_end);
    if lines.clone().any(|line| line.contains('\t')) {
        return Err(FileError::new(
            file,
            io::Error::other(
                "a line has a tab, which separates the fields of results; give one path on each line",
            ),
        ));
    }
    let lines = lines.filter(|line| !line.is_empty());
    Ok(lines.map(str::to_owned).collect())
}

/// Sandbox names that the job uses for its own files.
const RESERVED_NAMES: [&str; 4] = ["muster", "A.list", "B.list", "pairs"];
