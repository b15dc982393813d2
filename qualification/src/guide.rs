//! The blocks of commands and settings in `docs`, by the names under which tests run them.
//!
//! A block is named after its file and heading, as a link would be: `scripts.md#run-a-script`. The second block under
//! the same heading is `scripts.md#run-a-script/2`.

use std::{fs, io};

use crate::workspace;

/// Blocks in these languages show output or data. Any other must be run, or marked.
const NOT_TYPED: [&str; 2] = ["text", "json"];

/// A block that a reader types, or copies into a file.
#[derive(Clone, Debug)]
pub struct GuideBlock {
    /// Its name, as described above.
    pub name: String,
    /// Its lines, without the fences.
    pub text: String,
    /// The reason in `<!-- not run: REASON -->` above it, if no test can run it.
    pub not_run: Option<String>,
}

/// Returns the anchor that GitHub and GitLab give a heading.
pub fn anchor(heading: &str) -> String {
    let is_allowed = |c: &char| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_');
    let words = heading.trim_start_matches('#').trim().to_lowercase();
    words.chars().filter(is_allowed).collect::<String>().replace(' ', "-")
}

/// Returns the blocks of every guide.
pub fn all_blocks() -> io::Result<Vec<GuideBlock>> {
    let mut blocks = Vec::new();
    for entry in fs::read_dir(workspace().join("docs"))? {
        let entry = entry?;
        let file = entry.file_name().to_string_lossy().into_owned();
        if file.ends_with(".md") {
            blocks.extend(parse_blocks(&file, &fs::read_to_string(entry.path())?));
        }
    }
    Ok(blocks)
}

/// Returns the text of the block with this name.
pub fn block_text(name: &str) -> io::Result<String> {
    let block = all_blocks()?.into_iter().find(|block| block.name == name);
    block.map(|block| block.text).ok_or_else(|| io::Error::other(format!("docs has no block named {name}")))
}

fn parse_blocks(file: &str, guide: &str) -> Vec<GuideBlock> {
    let (mut blocks, mut lines) = (Vec::new(), guide.lines());
    let (mut heading, mut count, mut not_run) = (String::new(), 0, None);
    while let Some(line) = lines.next() {
        if line.starts_with('#') {
            (heading, count) = (anchor(line), 0);
        } else if let Some(language) = line.trim_start().strip_prefix("```") {
            let body = lines.by_ref().take_while(|line| line.trim() != "```");
            let text = body.flat_map(|line| [line, "\n"]).collect();
            if !NOT_TYPED.contains(&language) {
                count += 1;
                let number = if count == 1 { String::new() } else { format!("/{count}") };
                blocks.push(GuideBlock { name: format!("{file}#{heading}{number}"), text, not_run: not_run.clone() });
            }
        }
        if !line.is_empty() {
            let reason = line.strip_prefix("<!-- not run:").and_then(|rest| rest.strip_suffix("-->"));
            not_run = reason.map(|reason| reason.trim().to_owned()).filter(|reason| !reason.is_empty());
        }
    }
    blocks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_are_numbered_and_a_mark_covers_only_one() {
        let guide =
            "## Do it, twice\n<!-- not run: no disk -->\n\n```sh\n# here\na\n```\n```text\nb\n```\n```toml\nc\n```\n";
        let found: Vec<_> = parse_blocks("x.md", guide).into_iter().map(|it| (it.name, it.text, it.not_run)).collect();
        let expected = [
            ("x.md#do-it-twice".to_owned(), "# here\na\n".to_owned(), Some("no disk".to_owned())),
            ("x.md#do-it-twice/2".to_owned(), "c\n".to_owned(), None),
        ];
        assert_eq!(found, expected);
    }
}
