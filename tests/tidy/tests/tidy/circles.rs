//! Checks that the files of a crate depend on each other in one direction: a circle of imports is one idea, and has to
//! be small enough to be read as one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use syn::visit::{self, Visit};
use syn::{Attribute, Item, ItemMod, ItemUse, UseTree, Visibility};

/// Most files in a circle: as many as one can keep in mind.
const FILES_MAX: usize = 10;

/// A module by its path in the crate; empty for the crate's root.
type Module = Vec<String>;

/// What a file uses, and what it exports of other files by `pub use`.
#[derive(Default)]
struct Uses {
    paths: Vec<Module>,
    exports: BTreeMap<String, Module>,
}

impl Visit<'_> for Uses {
    fn visit_item(&mut self, item: &Item) {
        let attributes = match item {
            Item::Mod(ItemMod { attrs, .. }) | Item::Use(ItemUse { attrs, .. }) => attrs,
            _ => &Vec::new(),
        };
        if !attributes.iter().any(is_for_tests) {
            visit::visit_item(self, item);
        }
    }

    fn visit_item_use(&mut self, item: &ItemUse) {
        let mut found = Vec::new();
        flatten(&item.tree, &mut Vec::new(), &mut found);
        for (name, path) in found {
            if !matches!(item.vis, Visibility::Inherited) {
                self.exports.insert(name, path.clone());
            }
            self.paths.push(path);
        }
    }

    fn visit_path(&mut self, path: &syn::Path) {
        let names: Module = path.segments.iter().map(|segment| segment.ident.to_string()).collect();
        // A lone `super` is that of `pub(super)`.
        if names.len() > 1 && (names[0] == "crate" || names[0] == "super") {
            self.paths.push(names);
        }
        visit::visit_path(self, path);
    }
}

fn is_for_tests(attribute: &Attribute) -> bool {
    attribute.path().is_ident("cfg") && attribute.parse_args::<syn::Path>().is_ok_and(|what| what.is_ident("test"))
}

/// Adds each path that a `use` names, with the name that it gets.
fn flatten(tree: &UseTree, before: &mut Module, found: &mut Vec<(String, Module)>) {
    let (name, ends_as) = match tree {
        UseTree::Path(path) => {
            before.push(path.ident.to_string());
            flatten(&path.tree, before, found);
            before.pop();
            return;
        }
        UseTree::Group(group) => return group.items.iter().for_each(|tree| flatten(tree, before, found)),
        UseTree::Name(name) => (name.ident.to_string(), name.ident.to_string()),
        UseTree::Rename(renamed) => (renamed.ident.to_string(), renamed.rename.to_string()),
        UseTree::Glob(_) => ("*".to_owned(), "*".to_owned()),
    };
    let mut path = before.clone();
    path.push(name);
    found.push((ends_as, path));
}

/// The file that a path leads to from this module, through exports; `None`: to another crate.
fn resolve(files: &BTreeMap<Module, Uses>, from: &Module, path: &[String]) -> Option<Module> {
    let mut base = from.clone();
    let mut rest = path;
    match path[0].as_str() {
        "crate" => (base, rest) = (Vec::new(), &path[1..]),
        "self" => rest = &path[1..],
        "super" => {
            while let Some((_, further)) = rest.split_first().filter(|(first, _)| *first == "super") {
                base.pop();
                rest = further;
            }
        }
        first => {
            base.push(first.to_owned());
            if !files.contains_key(&base) {
                return None;
            }
            rest = &path[1..];
        }
    }
    while let Some((next, further)) = rest.split_first() {
        base.push(next.clone());
        if !files.contains_key(&base) {
            base.pop();
            break;
        }
        rest = further;
    }
    let exported = rest.first().and_then(|name| files.get(&base)?.exports.get(name));
    match exported {
        Some(path) => resolve(files, &base, path).or(Some(base)),
        None => Some(base),
    }
}

/// The files of a crate that import each other, directly or not: the largest such group.
fn largest_circle(files: &BTreeMap<Module, Uses>) -> Vec<String> {
    let mut imports = BTreeMap::<&Module, BTreeSet<Module>>::new();
    for (module, uses) in files {
        let targets = uses.paths.iter().filter_map(|path| resolve(files, module, path));
        // The root declares all others: importing something from it is no dependency on them.
        imports.insert(module, targets.filter(|target| target != module && !target.is_empty()).collect());
    }
    let reached = |from: &Module| {
        let mut reached = BTreeSet::new();
        let mut next = vec![from.clone()];
        while let Some(module) = next.pop() {
            next.extend(imports[&module].iter().filter(|target| reached.insert((*target).clone())).cloned());
        }
        reached
    };
    let all: BTreeMap<&Module, BTreeSet<Module>> = files.keys().map(|module| (module, reached(module))).collect();
    let circle = |module: &Module| -> Vec<String> {
        let both = all[module].iter().filter(|other| all[other].contains(module));
        both.map(|other| other.join("::")).collect()
    };
    files.keys().map(circle).max_by_key(Vec::len).unwrap_or_default()
}

/// All files of a crate, by module. Those of tests are left out.
fn files_of(source: &Path) -> BTreeMap<Module, Uses> {
    let mut files = BTreeMap::new();
    for file in weft_tidy::files() {
        let Ok(inside) = file.strip_prefix(source) else { continue };
        let mut module: Module = inside.with_extension("").iter().map(|part| part.to_string_lossy().into()).collect();
        let is_code = inside.extension().is_some_and(|kind| kind == "rs") && module[0] != "bin";
        if !is_code || module.iter().any(|part| part.contains("test") || part == "fixtures") {
            continue;
        }
        if module == ["lib"] || module == ["main"] {
            module.clear();
        }
        let text = fs::read_to_string(weft_tidy::root().join(&file)).expect("the file can be read");
        let mut uses = Uses::default();
        uses.visit_file(&syn::parse_file(&text).expect("the file compiles"));
        files.insert(module, uses);
    }
    files
}

#[test]
fn imports_have_one_direction() {
    let manifests = weft_tidy::files().into_iter().filter(|file| file.ends_with("Cargo.toml"));
    let mut crates = 0;
    for source in manifests.map(|manifest| manifest.with_file_name("src")) {
        let files = files_of(&source);
        let circle = largest_circle(&files);
        assert!(
            circle.len() <= FILES_MAX,
            "{}: {} files import each other, at most {FILES_MAX}: let those that are used know nothing of their users. \
             They are {}",
            source.display(),
            circle.len(),
            circle.join(", "),
        );
        crates += usize::from(files.len() > 1);
    }
    assert!(crates > 10, "only {crates} crates have several files, so this checked nothing");
}
