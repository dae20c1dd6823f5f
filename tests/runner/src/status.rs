//! `tests/run status`: what has passed on this tree.

use anyhow::ensure;

use crate::history::History;
use crate::process::Outcome;
use crate::table::Unit;
use crate::tree;

pub(crate) fn print(units: &[&Unit]) -> anyhow::Result<()> {
    let history = History::load()?;
    let tree = tree::hash()?;
    let parts = Vec::from_iter(units.iter().flat_map(|unit| unit.parts()));
    let width = parts.iter().map(|part| part.name.len()).max().unwrap_or(0);
    let print_row = |[name, commit, seconds, result]: [&str; 4]| {
        println!("{name:width$}  {commit:19}  {seconds:>7}  {result}");
    };

    print_row(["UNIT", "LAST PASSED", "SECONDS", "ON THIS TREE"]);
    let mut passed = 0;
    for part in &parts {
        let result = describe(&history, &part.name, &tree);
        match history.last_pass(&part.name) {
            Some(pass) => {
                let seconds = pass.duration.as_secs().to_string();
                print_row([&part.name, &pass.commit, &seconds, &result]);
            }
            None => print_row([&part.name, "never", "-", &result]),
        }
        passed += usize::from(history.has_passed(&part.name, &tree));
    }
    println!(
        "\n{passed} of {} units have passed on this tree.",
        parts.len()
    );
    ensure!(passed == parts.len(), "run `make qualify` for the others");
    Ok(())
}

fn describe(history: &History, part: &str, tree: &str) -> String {
    let attempts = Vec::from_iter(history.on_tree(part, tree));
    let failure = attempts
        .iter()
        .find(|attempt| attempt.outcome == Outcome::Failed);
    match (history.has_passed(part, tree), failure) {
        (true, None) => "passed".to_owned(),
        (true, Some(failure)) => format!("passed after a failure: {}", failure.log),
        (false, Some(failure)) => format!("failed: {}", failure.log),
        (false, None) if attempts.is_empty() => "not run".to_owned(),
        (false, None) => "interrupted".to_owned(),
    }
}
