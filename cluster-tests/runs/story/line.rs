//! The words of one script line. Commands consume them one at a time, and leftover words are an error.

use anyhow::{Context as _, Result, bail, ensure};
use goldenscript::{Argument, Command, Context};
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;
use std::str::FromStr;

/// `at: verb word word key=value key=value`
#[derive(Clone, Debug, Default)]
pub struct ScriptLine {
    pub verb: String,
    at: Option<String>,
    positional: VecDeque<String>,
    keyed: BTreeMap<String, String>,
}

impl ScriptLine {
    pub fn of(command: &Command, context: &Context) -> Result<Self> {
        let mut line = Self {
            verb: command.name.clone(),
            at: context.prefix.clone(),
            ..Self::default()
        };
        for argument in &command.args {
            match argument {
                Argument::Positional(value) => line.positional.push_back(value.clone()),
                Argument::KeyValue(key, value) => {
                    let earlier = line.keyed.insert(key.clone(), value.clone());
                    ensure!(earlier.is_none(), "{key}= is given twice");
                }
                other => bail!("{other} is neither a word nor key=value"),
            }
        }
        Ok(line)
    }

    /// The next word becomes the verb: "unanswered get a" is "get a".
    pub fn inner(&mut self) -> Result<()> {
        self.verb = self.next("what to do")?;
        Ok(())
    }

    /// The member to send the request to, which is the word before the colon.
    pub fn at(&mut self) -> Result<String> {
        let verb = &self.verb;
        self.at
            .take()
            .with_context(|| format!("{verb} is asked of a member: \"leader: {verb} ...\""))
    }

    /// The next word.
    pub fn next(&mut self, what: &str) -> Result<String> {
        let word = self.positional.pop_front();
        word.with_context(|| format!("{}: {what} is missing", self.verb))
    }

    /// Parses the next word as a number.
    pub fn next_number<T>(&mut self, what: &str) -> Result<T>
    where
        T: FromStr<Err: Display>,
    {
        let word = self.next(what)?;
        parse(what, &word)
    }

    /// Takes all remaining words.
    pub fn rest(&mut self) -> Vec<String> {
        std::mem::take(&mut self.positional).into()
    }

    /// Removes `word` from the remaining words, and returns whether it was there.
    pub fn flag(&mut self, word: &str) -> bool {
        let before = self.positional.len();
        self.positional.retain(|other| other != word);
        self.positional.len() < before
    }

    /// Takes the value of `key=`.
    pub fn take(&mut self, key: &str) -> Option<String> {
        self.keyed.remove(key)
    }

    /// Takes the value of `key=` as a number.
    pub fn number<T>(&mut self, key: &str) -> Result<Option<T>>
    where
        T: FromStr<Err: Display>,
    {
        self.take(key).map(|text| parse(key, &text)).transpose()
    }

    /// Fails if the line has words that the command did not use.
    pub fn finish(&mut self) -> Result<()> {
        let verb = &self.verb;
        if let Some(word) = self.positional.front() {
            bail!("{verb} does not know what to do with {word:?}");
        }
        if let Some((key, _)) = self.keyed.first_key_value() {
            bail!("{verb} does not know {key}=");
        }
        if let Some(at) = &self.at {
            bail!("{verb} is asked of nobody, but stands behind \"{at}:\"");
        }
        Ok(())
    }
}

fn parse<T>(what: &str, text: &str) -> Result<T>
where
    T: FromStr<Err: Display>,
{
    let number = text.parse();
    number.map_err(|error| anyhow::anyhow!("{what}: {text:?}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::error::Error;

    /// Collects the lines that goldenscript's parser produces.
    #[derive(Default)]
    struct Reader(Vec<Result<ScriptLine>>);

    impl goldenscript::Runner for Reader {
        type Command = Command;

        fn run(&mut self, command: &Command, context: &Context) -> Result<String, Box<dyn Error>> {
            self.0.push(ScriptLine::of(command, context));
            Ok(String::new())
        }
    }

    fn line(text: &str) -> ScriptLine {
        let mut reader = Reader::default();
        goldenscript::generate(&mut reader, &format!("{text}\n---\n")).unwrap();
        reader.0.remove(0).unwrap()
    }

    #[test]
    fn words_are_taken_one_by_one() {
        let mut line = line("f1: unanswered get a prefix revision=7");
        assert_eq!(line.at().unwrap(), "f1");
        line.inner().unwrap();
        assert_eq!(line.verb, "get");
        assert_eq!(line.next("a key").unwrap(), "a");
        assert!(line.flag("prefix") && !line.flag("prefix"));
        assert_eq!(line.number::<i64>("revision").unwrap(), Some(7));
        line.finish().unwrap();
    }

    #[test]
    fn unused_or_missing_words_are_errors() {
        for (text, error) in [
            ("get a", "does not know what to do with \"a\""),
            ("get b=", "does not know b="),
            ("f1: get", "stands behind \"f1:\""),
        ] {
            let said = line(text).finish().unwrap_err().to_string();
            assert!(said.contains(error), "{said}");
        }
        assert!(line("get").next("a key").is_err());
        assert!(line("get").at().is_err());
        assert!(line("get x=y").number::<i64>("x").is_err());
    }
}
