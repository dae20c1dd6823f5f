//! Tests the rules themselves on small crates.

use crate::rules;
use crate::source::Crate;

const LIB: &str = "mod low; mod middle; mod high; #[cfg(test)] mod tests;
                   pub use high::{Item, inner::Other as Renamed}; pub use low::Base;";

/// Loads a crate with the modules `low`, `middle` and `high`. `files` add to it or override it.
fn sample(files: &[(&str, &str)]) -> Crate {
    let defaults = [
        ("lib.rs", LIB),
        ("low.rs", ""),
        ("middle.rs", ""),
        ("high.rs", ""),
    ];
    Crate::load("sample", &|path| {
        let mut files = files.iter().chain(&defaults);
        let (_, text) = files.find(|(name, _)| path == format!("sample/src/{name}"))?;
        Some(text.to_string())
    })
}

#[test]
fn use_of_a_later_module_is_reported() {
    for code in [
        "use crate::high::Item;",
        "use crate::high;",
        "use crate::{low::Base, high::{self, Item}};",
        "use super::high::Item;",
        "use super::{high, low};",
        "use crate::Item;",
        "use crate::Renamed;",
        "fn f() { println!(\"{}\", crate::high::NAME); }",
        "macro_rules! m { () => { $crate::high::f() } }",
        "mod inner { use super::super::high; }",
        "mod inner { use super::{super::high, Local}; }",
        "#[cfg(not(test))] use crate::high;",
        "#[cfg(any(test, feature = \"fuzz\"))] use crate::high;",
        "#[cfg(test)] mod tests {} use crate::high;",
        "#[cfg(test)] use std::{fs, io}; use crate::high;",
        "struct S { #[cfg(test)] a: u8, b: crate::high::Item }",
    ] {
        let expected = "sample/src/middle.rs: uses `high`, which lib.rs lists below `middle`";
        let violations = rules::module_order(&sample(&[("middle.rs", code)]));
        assert_eq!(violations, [expected], "{code}");
    }
}

#[test]
fn earlier_modules_and_test_code_are_allowed() {
    for code in [
        "use crate::{Base, low::high, middle::Local};",
        "use super::low;",
        "mod high {} mod inner { use super::high; use super::*; }",
        "/// See [`crate::high`].\npub(crate) const NAME: &str = \"crate::high\";",
        "#[cfg(test)] use crate::high;",
        "#[cfg(test)] mod tests;",
        "#[cfg(all(test, unix))] mod tests { use crate::high; }",
        "impl S { #[cfg(test)] #[inline] fn f<A, B>() -> crate::Item { crate::high::f() } }",
    ] {
        let violations = rules::module_order(&sample(&[("middle.rs", code)]));
        assert!(violations.is_empty(), "{code}: {violations:?}");
    }
}

#[test]
fn nested_files_are_checked_at_their_depth() {
    let source = sample(&[
        ("low.rs", "mod a; mod b;"),
        ("low/a.rs", "use super::high;"),
        ("low/b/mod.rs", "use super::super::middle;"),
    ]);
    let expected = "sample/src/low/b/mod.rs: uses `middle`, which lib.rs lists below `low::b`";
    assert_eq!(rules::module_order(&source), [expected]);
}

#[test]
fn globs_at_the_crate_root_are_reported() {
    for file in [
        ("low.rs", "use super::*;"),
        ("low.rs", "use crate::*;"),
        ("lib.rs", "mod low; mod high; pub use high::*;"),
    ] {
        assert_eq!(rules::module_order(&sample(&[file])).len(), 1, "{file:?}");
    }
}

#[test]
fn library_outside_its_folder_is_reported() {
    let check = |files: &[(&str, &str)]| {
        rules::library_use(&[sample(files)], &[("sled", &["sample/src/low"])])
    };
    let allowed = [
        ("low.rs", "use sled::Db; mod a;"),
        ("low/a.rs", "use sled::Db;"),
        (
            "high.rs",
            "// sled::Db\nfn f(sled: u8) { g(\"sled::Db\"); }",
        ),
    ];
    assert_eq!(check(&allowed), [""; 0]);
    for (name, code) in [
        ("high.rs", "use sled::Db;"),
        ("high.rs", "use sled as database;"),
        ("high.rs", "extern crate sled as database;"),
        ("high.rs", "fn f() { g!(::sled::open()); }"),
        ("main.rs", "fn main() { sled::open(); }"),
    ] {
        let expected = format!("sample/src/{name}: names `sled` outside sample/src/low");
        assert_eq!(check(&[(name, code)]), [expected], "{code}");
    }
    let same_prefix = [("lib.rs", "mod lower;"), ("lower.rs", "use sled::Db;")];
    assert_eq!(check(&same_prefix).len(), 1);
}

#[test]
fn the_modules_of_a_group_are_ordered_too() {
    let check = |first: &str, low: &str| {
        let group = (
            "middle.rs",
            "//! A group.\npub(crate) mod first; mod second;",
        );
        let children = [
            ("middle/first.rs", first),
            ("middle/second.rs", "use super::first::Item;"),
        ];
        rules::module_order(&sample(&[group, children[0], children[1], ("low.rs", low)])).len()
    };
    assert_eq!(check("use crate::low::Base;", ""), 0);
    assert_eq!(check("use super::second::Item;", ""), 1);
    assert_eq!(check("use crate::{middle::second, high};", ""), 2);
    assert_eq!(
        check("", "use crate::middle::first::Item; use crate::middle;"),
        2
    );
}
