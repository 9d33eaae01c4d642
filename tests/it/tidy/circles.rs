//! Import circles. Only a file and the files of its own folder may import each other.

use std::collections::{BTreeMap, BTreeSet};

use super::{report, scan};

/// The parts of the keeper share one state, and call each other in both directions.
const WITH_CIRCLES: &str = "logic/stream";

/// Place of a module in its crate, such as `["table", "leaf"]`; empty for `lib.rs`.
type Module = Vec<String>;

#[test]
fn modules_import_each_other_in_no_circles() {
    let sources = scan::sources();
    let crates = sources.iter().filter_map(|source| source.file.strip_prefix("src/")?.strip_suffix("/lib.rs"));
    let folders: Vec<_> = crates.filter(|name| *name != WITH_CIRCLES).map(|name| format!("src/{name}/")).collect();
    assert!(folders.len() > 15, "{folders:?}");
    for folder in &folders {
        let files = sources.iter().filter_map(|source| Some((source.file.strip_prefix(folder)?, source)));
        let code: BTreeMap<_, _> = files.map(|(file, source)| (module(file), &*source.production)).collect();
        report(&format!("{folder} has no import circles"), &circles(&code));
    }
}

#[test]
fn no_command_imports_another() {
    let mut breaches = Vec::new();
    let mut commands = BTreeSet::new();
    for source in scan::sources() {
        let Some(user) = source.file.strip_prefix("src/cli/").map(module) else { continue };
        let is_command = user.len() > 2 && user[0] == "commands";
        if is_command {
            commands.insert(user[..3].to_vec());
        } else if user.first().is_none_or(|folder| folder != "shared") {
            continue;
        }
        for path in paths(&source.production) {
            let parents = path.iter().take_while(|part| *part == "super").count();
            let leaves_command = is_command && parents > user.len() - 3;
            let names_command = path[0] == "crate" && path.get(1).is_some_and(|folder| folder == "commands");
            if leaves_command || (names_command && !(is_command && path[1..].starts_with(&user[..3]))) {
                breaches.push(format!("{}: {}", source.file, path.join("::")));
            }
        }
    }
    assert!(commands.len() > 40, "{commands:?}");
    report("commands share code only through src/cli/shared", &breaches);
}

fn module(file: &str) -> Module {
    let parts = file.trim_end_matches(".rs").split('/').map(str::to_owned);
    parts.filter(|part| part != "lib").collect()
}

/// Returns the imports that form circles between modules of one folder. A module stands for its own folder, too.
fn circles(code: &BTreeMap<Module, &str>) -> Vec<String> {
    let mut imports = BTreeMap::new();
    for (user, text) in code {
        for path in paths(text) {
            let used = resolve(code, user, &path);
            let common = user.iter().zip(&used).take_while(|(a, b)| a == b).count();
            if let (Some(_), Some(_)) = (user.get(common), used.get(common)) {
                let ends = (user[..=common].to_vec(), used[..=common].to_vec());
                imports.entry(ends).or_insert_with(|| format!("{}: {}", user.join("/"), path.join("::")));
            }
        }
    }
    // An import is in no circle if its user is imported by no module, or if the module that it names imports none.
    loop {
        let (users, used): (BTreeSet<_>, BTreeSet<_>) = imports.keys().cloned().unzip();
        let count = imports.len();
        imports.retain(|(from, to), _| used.contains(from) && users.contains(to));
        if imports.len() == count {
            return imports.into_values().collect();
        }
    }
}

/// Returns the innermost module that a path names.
fn resolve(code: &BTreeMap<Module, &str>, user: &Module, path: &[String]) -> Module {
    let mut module = if path[0] == "crate" { Vec::new() } else { user.clone() };
    for part in path {
        match part.as_str() {
            "crate" | "self" => {}
            "super" => _ = module.pop(),
            name => {
                module.push(name.to_owned());
                if !code.contains_key(&module) {
                    module.pop();
                    break;
                }
            }
        }
    }
    module
}

/// Returns all paths in code that begin with `crate`, `super` or `self`; one for each name in a group.
fn paths(code: &str) -> Vec<Vec<String>> {
    let mut found = Vec::new();
    for root in ["crate", "super", "self"] {
        for at in scan::places(code, root) {
            if !code[..at].ends_with("::") && code[at + root.len()..].starts_with("::") {
                read_path(&code[at..], &mut Vec::new(), &mut found);
            }
        }
    }
    found
}

/// Reads the path at the start of `code`, after the parts `before`, and returns the rest of the code.
fn read_path<'c>(code: &'c str, before: &mut Vec<String>, found: &mut Vec<Vec<String>>) -> &'c str {
    if let Some(mut group) = code.strip_prefix('{') {
        loop {
            group = group.trim_start_matches(|c: char| !is_word(c) && c != '{' && c != '}');
            match group.strip_prefix('}') {
                Some(rest) => return rest,
                None => group = read_path(group, before, found),
            }
        }
    }
    let length = code.find(|c: char| !is_word(c)).unwrap_or(code.len());
    before.push(code[..length].to_owned());
    let rest = match code[length..].strip_prefix("::") {
        Some(rest) => read_path(rest, before, found),
        None => {
            found.push(before.clone());
            &code[length..]
        }
    };
    before.pop();
    rest
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_' || c == '*'
}

#[test]
fn circles_are_seen() {
    let circles_of = |files: &[(&str, &'static str)]| {
        circles(&files.iter().map(|(file, text)| (module(file), *text)).collect::<BTreeMap<_, _>>())
    };
    let own_folder = [("lib.rs", ""), ("a.rs", "use self::b::B;"), ("a/b.rs", "use super::{A, c::C};"), ("a/c.rs", "")];
    assert!(circles_of(&own_folder).is_empty());
    let siblings = [("a.rs", ""), ("a/b.rs", "use crate::{x::Y, a::{c::{self, C}, A}};"), ("a/c.rs", "super::b::f()")];
    assert_eq!(circles_of(&siblings), ["a/b: crate::a::c::self", "a/c: super::b::f"]);
    let folders =
        [("a.rs", ""), ("a/b.rs", "use crate::c::C;"), ("c.rs", "use crate::d::*;"), ("d.rs", "crate::a::f::<u8>()")];
    assert_eq!(circles_of(&folders).len(), 3);
    assert!(circles_of(&folders[..3]).is_empty());
    assert_eq!(circles_of(&[("a.rs", "use crate::b::B;"), ("b.rs", "use super::a::A;")]).len(), 2);
}
