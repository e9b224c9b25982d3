//! Commands on JSON documents, which have the keys `j`, and on Bloom filters, which have the keys `b`.

use super::{Command, Generator};

impl Generator {
    /// A command on one of the two types, or one on keys of any type.
    pub(super) fn on_extension(&mut self) -> Command {
        let prefix = if self.chance(3) { 'b' } else { 'j' };
        let key = self.key(prefix);
        match (self.rng.u8(..8), prefix) {
            (0, _) => Command::new(self.one(&["RENAME", "COPY"])).arg(key).arg(self.any_key()),
            (1, _) => Command::new(self.one(&["DUMP", "DUMP", "DEL", "TYPE"])).arg(key),
            (_, 'b') => self.on_filter(key),
            _ => self.on_document(key),
        }
    }

    fn on_filter(&mut self, key: String) -> Command {
        let (name, options, items) = match self.rng.u8(..6) {
            // The last filter has two pages.
            0 => ("RESERVE", self.one(&["0.1 2", "0.01 4 NONSCALING", "0.01 50000"]), 0),
            1 => (self.one(&["CARD", "INFO"]), "", 0),
            2 => ("INSERT", "CAPACITY 2 ITEMS", 5),
            3 => (self.one(&["ADD", "EXISTS"]), "", 1),
            _ => (self.one(&["MADD", "MADD", "MEXISTS"]), "", 3),
        };
        Command::new(&format!("BF.{name}")).arg(key).option(options).args((0..items).map(|_| self.value()))
    }

    fn on_document(&mut self, key: String) -> Command {
        let long = format!(r#"{{"a":[1,2,{{"a":[true]}}],"b":"{}","c":5}}"#, "x".repeat(2_010));
        let path = self.one(&["$", "$.a", ".b", "$..a", "$..*", "$..*", "$.a[-1]", "$..[?@>1]"]);
        let value = self.one(&[&long, "1.5", r#""s""#, "[false,3]", r#"{"a":null,"d":{"a":[]}}"#]).to_owned();
        let (name, operands) = match self.rng.u8(..12) {
            0..3 => return Command::new("JSON.SET").arg(key).arg("$").arg(long),
            3 if self.chance(2) => return Command::new("JSON.MGET").arg(key).arg(self.key('j')).arg(path),
            3 => ("MSET", format!("{value} {} $ {value}", self.key('j'))),
            4..7 => (self.one(&["SET", "MERGE", "ARRAPPEND", "ARRINDEX"]), value),
            7 => (self.one(&["ARRINSERT", "ARRTRIM"]), "0 1".into()),
            8 if self.chance(2) => ("STRAPPEND", r#""more""#.into()),
            8 => (self.one(&["NUMINCRBY", "NUMMULTBY"]), "2".into()),
            9 | 10 => (self.one(&["DEL", "FORGET", "CLEAR", "TOGGLE", "ARRPOP"]), String::new()),
            _ => (
                self.one(&["GET", "TYPE", "RESP", "ARRLEN", "STRLEN", "OBJLEN", "OBJKEYS", "DEBUG MEMORY"]),
                String::new(),
            ),
        };
        Command::new(&format!("JSON.{name}")).arg(key).arg(path).option(&operands)
    }
}
