//! Finds the files that the command of a library's single task names.

use muster_proto::os_text::local_path;
use muster_proto::task::Dependency;
use muster_store::glob::ExcludedPaths;
use muster_study::paths::normalize;
use muster_study::sent_files::SentFiles;

use super::{InputSource, InvalidTask, NewInput, NewTask};
use crate::arguments::{ArgumentSources, CommandPattern};
use crate::command_files::{CommandFiles, Declarations, DeclaredOutputs, LocalEntries, parts_of};

impl NewTask {
    /// Returns the arguments of the command that may be relative paths, whether or not they exist.
    pub fn named_paths(&self) -> Vec<String> {
        let mut paths = Vec::new();
        for word in self.pattern().shared_words() {
            paths.extend(parts_of(&word.text).chain([word.text.as_str()]).map(normalize));
        }
        paths.retain(|path| !path.is_empty() && !path.starts_with('/'));
        paths
    }

    /// Returns whether submitting the task may have to read a file.
    pub fn has_files(&self) -> bool {
        !self.inputs.is_empty() || self.named_paths().iter().any(|path| local_path(path).exists())
    }

    /// Adds the existing files that the command names, unless other inputs provide them.
    ///
    /// # Errors
    /// Fails if a named directory is too large.
    pub(super) fn add_named_files(&mut self, excluded: &ExcludedPaths) -> Result<(), InvalidTask> {
        let pattern = self.pattern();
        let made = self.dependencies.iter().filter_map(Dependency::input_name);
        let names = self.inputs.iter().map(|input| input.name.as_str());
        let inputs = SentFiles::from_iter(names.chain(made.map(|name| name.as_str())));
        let mut outputs = DeclaredOutputs::default();
        self.outputs.iter().for_each(|output| outputs.add(&output.name));
        let words = pattern.shared_words().into_iter();
        words.filter(|word| word.is_overwritten()).for_each(|word| outputs.add(&word.text));
        let declarations = Declarations { outputs: &|| &outputs, inputs: &|| inputs.clone() };
        let finder = CommandFiles::new(LocalEntries::of_current_dir(), excluded.clone());
        for file in finder.shared_files(&pattern, &declarations) {
            // A key covers the inputs, so the task's own earlier result must not become one.
            let is_own_result = self.key.is_some() && outputs.covers(&file.path);
            if !is_own_result && !inputs.overlaps(file.name.as_str()) {
                let source = InputSource::Named(local_path(&file.path));
                self.inputs.push(NewInput { source, name: file.name.to_string(), kind: None });
            }
        }
        finder.check_sizes().map_err(|error| InvalidTask::invalid(error.to_string()))
    }

    fn pattern(&self) -> CommandPattern {
        CommandPattern::new(&self.command, &ArgumentSources::default())
    }
}
