//! Checks that no two top-level modules of a client crate import each other.

use std::collections::{BTreeMap, BTreeSet};

use super::{File, Finding};

const CRATES: [&str; 4] = ["study", "plan", "session", "embedded"];

pub fn check(files: &[File]) -> Vec<Finding> {
    CRATES.iter().flat_map(|name| check_crate(files, &format!("crates/user/{name}/src/"))).collect()
}

fn check_crate(files: &[File], root: &str) -> Vec<Finding> {
    let lib = files.iter().find(|file| file.path == format!("{root}lib.rs"));
    let exporters = lib.map(|lib| exporters(&lib.text)).unwrap_or_default();
    let mut imports = BTreeMap::new();
    for file in files.iter().filter(|file| file.is_rust()) {
        let Some(path) = file.path.strip_prefix(root) else {
            continue;
        };
        let module = path.split(['/', '.']).next().unwrap_or(path);
        for name in imported_names(&file.text) {
            let target = exporters.get(name.as_str()).map_or(name, |module| (*module).to_owned());
            imports.entry((module.to_owned(), target)).or_insert(file);
        }
    }
    let mutual = imports.iter().filter(|((module, target), _)| {
        module != target && imports.contains_key(&(target.clone(), module.clone()))
    });
    let to_finding = |((module, target), file): (&(String, String), &&File)| {
        let advice =
            format!("move the shared code, because {module} and {target} import each other.");
        Finding::in_file(&file.path, advice)
    };
    mutual.map(to_finding).collect()
}

/// Maps each name that a crate's root re-exports to its top-level module.
fn exporters(lib: &str) -> BTreeMap<&str, &str> {
    let mut modules = BTreeMap::new();
    for statement in lib.split("\npub use ").skip(1).filter_map(|rest| rest.split(';').next()) {
        let module = words(statement).next().unwrap_or_default();
        let names = statement.rsplit("::").next().unwrap_or_default();
        modules.extend(words(names).map(|name| (name, module)));
    }
    modules
}

/// Returns the names that follow `crate::` outside comments.
fn imported_names(text: &str) -> BTreeSet<String> {
    let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
    let code = Vec::from_iter(code).join("\n");
    let names = code.split("crate::").skip(1).flat_map(|rest| {
        let list = rest.strip_prefix('{').and_then(|list| list.split('}').next());
        list.unwrap_or(rest)
            .split(',')
            .take(list.map_or(1, str::len))
            .flat_map(|path| words(path).next())
    });
    names.map(str::to_owned).collect()
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|letter: char| !letter.is_alphanumeric() && letter != '_')
        .filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_import_back_is_found_also_through_a_re_export() {
        for (import, expected) in [
            ("use crate::run::Run;", 2),
            ("use crate::{Other, Run};", 2),
            ("use crate::Other;\n/// [`crate::run`]", 0),
        ] {
            let files = [
                ("lib.rs", "mod run;\npub use run::plan::{Plan, Run};"),
                ("run/plan.rs", "use crate::connect::Client;"),
                ("connect.rs", import),
            ];
            let files = files.map(|(path, text)| File {
                path: format!("crates/user/session/src/{path}"),
                text: text.to_owned(),
            });

            assert_eq!(check(&files).len(), expected, "{import}");
        }
    }
}
