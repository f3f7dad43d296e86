//! A recursive descent parser for CEL's grammar with optional syntax. It stops at the first error.

mod lexer;
mod macros;

use std::sync::Arc;

use self::lexer::{Class, Token};
use crate::ast::{Access, Expr, Kind};
use crate::error::{CompileError, Issue};

/// The maximum length of an expression's source in code points, which is cel-go's limit.
const SOURCE_MAX: usize = 100_000;
/// The levels of open brackets and pending operators in one CEL expression. Kubernetes allows 250.
///
/// Beyond this limit, the expression does not compile, with "expression recursion limit exceeded".
///
/// The limit is lower than cel-go's, so that the parser of a debug build fits a stack of 2 MiB.
const NESTING_MAX: usize = 100;

const RESERVED: [&str; 21] = [
    "true",
    "false",
    "null",
    "in",
    "as",
    "break",
    "const",
    "continue",
    "else",
    "for",
    "function",
    "if",
    "import",
    "let",
    "loop",
    "package",
    "namespace",
    "return",
    "var",
    "void",
    "while",
];

type Parsed<T = Expr> = Result<T, Issue>;

/// Whether `name` can name a variable: it has the form of an identifier and is not a reserved word.
pub fn is_identifier(name: &str) -> bool {
    name.starts_with(|c: char| !c.is_ascii_digit())
        && name.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'_')
        && !is_reserved(name)
}

pub(crate) fn is_reserved(name: &str) -> bool {
    RESERVED.contains(&name)
}

/// Parses a CEL expression into its syntax tree. `bind` says whether `cel.bind` is a macro.
pub(crate) fn parse(source: &str, bind: bool) -> Parsed {
    let size = source.chars().count();
    if size > SOURCE_MAX {
        return Err(Issue::new(
            0,
            format!("expression code point size exceeds limit: size: {size}, limit {SOURCE_MAX}"),
        ));
    }
    let mut parser = Parser {
        tokens: lexer::tokens(source)?,
        position: 0,
        nesting: 0,
        bind,
    };
    let expr = parser.expression()?;
    match parser.peek().class {
        Class::End => Ok(expr),
        _ => Err(parser.unexpected("<EOF>")),
    }
}

struct Parser<'s> {
    tokens: Vec<Token<'s>>,
    position: usize,
    nesting: usize,
    bind: bool,
}

impl<'s> Parser<'s> {
    fn expression(&mut self) -> Parsed {
        self.operators(0)
    }

    /// Parses an expression by precedence climbing, over the operators that bind at least as tightly as `level`. All
    /// recursion of the parser passes here, so the nesting limit is checked here.
    fn operators(&mut self, level: u8) -> Parsed {
        if self.nesting == NESTING_MAX {
            return Err(Issue::new(
                self.peek().offset,
                format!("expression recursion limit exceeded: {NESTING_MAX}"),
            ));
        }
        self.nesting += 1;
        let mut left = self.unary()?;
        while let Some(found) = precedence(self.peek().text).filter(|found| *found >= level) {
            left = self.infix(left, found)?;
        }
        self.nesting -= 1;
        Ok(left)
    }

    fn infix(&mut self, left: Expr, level: u8) -> Parsed {
        let Token { text, offset, .. } = *self.peek();
        self.position += 1;
        let mut args = vec![left, self.operators(level + 1)?];
        let kind = match text {
            "?" => {
                self.expect(":")?;
                args.push(self.expression()?);
                Kind::Conditional
            }
            "||" | "&&" => {
                while self.eat(text) {
                    args.push(self.operators(level + 1)?);
                }
                Kind::Logical {
                    decisive: text == "||",
                }
            }
            "in" => Kind::call("@in", false),
            _ => Kind::call(&format!("_{text}_"), false),
        };
        Expr::new(kind, args, offset)
    }

    fn unary(&mut self) -> Parsed {
        let Token { text, offset, .. } = *self.peek();
        let mut negated = false;
        if text == "!" || (text == "-" && !self.at_negative_number()) {
            while self.eat(text) {
                negated = !negated;
            }
        }
        let mut operand = self.primary()?;
        while matches!(self.peek().text, "." | "[" | "{") {
            operand = match self.peek().text {
                "." => self.member(operand),
                "[" => self.index(operand),
                _ => self.object(&operand),
            }?;
        }
        if negated {
            Expr::new(
                Kind::call(&format!("{text}_"), false),
                vec![operand],
                offset,
            )
        } else {
            Ok(operand)
        }
    }

    fn member(&mut self, operand: Expr) -> Parsed {
        let dot = self.expect(".")?;
        let access = self.access();
        let is_word = matches!(self.peek().class, Class::Word);
        let name = self.field()?;
        let mut args = vec![operand];
        if is_word && access == Access::Required && self.peek().text == "(" {
            let offset = self.arguments(&mut args)?;
            return macros::method(name, args, offset, self.bind);
        }
        let field: Arc<str> = name.into();
        Expr::new(
            Kind::Select {
                key: field.clone(),
                field,
                access,
            },
            args,
            dot,
        )
    }

    fn index(&mut self, operand: Expr) -> Parsed {
        let offset = self.expect("[")?;
        let access = self.access();
        let index = self.expression()?;
        self.expect("]")?;
        Expr::new(Kind::Index(access), vec![operand, index], offset)
    }

    fn object(&mut self, type_name: &Expr) -> Parsed {
        let name = type_name
            .qualified_name()
            .ok_or_else(|| self.unexpected("an operator"))?;
        let offset = self.expect("{")?;
        let mut fields = Vec::new();
        let values = self.entries("}", &mut |parser, _| {
            fields.push(parser.field()?.into());
            parser.expect(":").map(drop)
        })?;
        Expr::new(
            Kind::Struct {
                name: name.into(),
                fields,
            },
            values,
            offset,
        )
    }

    fn primary(&mut self) -> Parsed {
        let offset = self.peek().offset;
        if self.eat("(") {
            let inner = self.expression()?;
            self.expect(")").map(|_| inner)
        } else if self.eat("[") {
            Expr::new(Kind::List, self.entries("]", &mut |_, _| Ok(()))?, offset)
        } else if self.eat("{") {
            let entries = self.entries("}", &mut |parser, entries| {
                entries.push(parser.expression()?);
                parser.expect(":").map(drop)
            })?;
            Expr::new(Kind::Map, entries, offset)
        } else if self.eat(".") || matches!(self.peek().class, Class::Word) {
            self.name(offset)
        } else {
            self.literal(offset)
        }
    }

    fn name(&mut self, offset: usize) -> Parsed {
        let name = self.word()?;
        if is_reserved(name) {
            return Err(Issue::new(offset, format!("reserved identifier: {name}")));
        }
        let mut args = Vec::new();
        if self.peek().text != "(" {
            return Expr::new(Kind::Ident(name.into()), args, offset);
        }
        let offset = self.arguments(&mut args)?;
        macros::function(name, args, offset)
    }

    fn literal(&mut self, offset: usize) -> Parsed {
        let negative = self.at_negative_number() && self.eat("-");
        let value = match &self.peek().class {
            Class::Constant(value) => value.clone(),
            Class::Number => lexer::number(self.peek().text, negative)
                .map_err(|ty| Issue::new(offset, format!("invalid {ty} literal")))?,
            _ => return Err(self.unexpected("an expression")),
        };
        self.position += 1;
        Expr::new(Kind::Constant(value), Vec::new(), offset)
    }

    /// Parses a call's arguments in parentheses and appends them to `args`. Returns the offset of the opening
    /// parenthesis.
    fn arguments(&mut self, args: &mut Vec<Expr>) -> Parsed<usize> {
        let offset = self.expect("(")?;
        let mut more = self.peek().text != ")";
        while more {
            args.push(self.expression()?);
            more = self.eat(",");
        }
        self.expect(")").map(|_| offset)
    }

    /// Parses the entries of a list, map or object literal up to the bracket `close`. `key` parses what stands before
    /// each value.
    fn entries(
        &mut self,
        close: &str,
        key: &mut impl FnMut(&mut Self, &mut Vec<Expr>) -> Parsed<()>,
    ) -> Parsed<Vec<Expr>> {
        let mut entries = Vec::new();
        let mut more = !self.eat(",");
        while more && self.peek().text != close {
            let omittable = self.eat("?");
            key(self, &mut entries)?;
            entries.push(Expr {
                omittable,
                ..self.expression()?
            });
            more = self.eat(",");
        }
        self.expect(close).map(|_| entries)
    }

    fn access(&mut self) -> Access {
        if self.eat("?") {
            Access::Optional
        } else {
            Access::Required
        }
    }

    fn field(&mut self) -> Parsed<&'s str> {
        let Token {
            class: Class::Escaped,
            text,
            ..
        } = *self.peek()
        else {
            return self.word();
        };
        self.position += 1;
        Ok(text.trim_matches('`'))
    }

    fn word(&mut self) -> Parsed<&'s str> {
        let Token {
            class: Class::Word,
            text,
            ..
        } = *self.peek()
        else {
            return Err(self.unexpected("IDENTIFIER"));
        };
        self.position += 1;
        Ok(text)
    }

    fn at_negative_number(&self) -> bool {
        self.peek().text == "-" && matches!(self.tokens[self.position + 1].class, Class::Number)
    }

    /// The current token. The position is always in range, because nothing consumes [`Class::End`].
    fn peek(&self) -> &Token<'s> {
        &self.tokens[self.position]
    }

    fn eat(&mut self, symbol: &str) -> bool {
        let found = self.peek().text == symbol;
        self.position += usize::from(found);
        found
    }

    /// Consumes `symbol` and returns its offset.
    fn expect(&mut self, symbol: &str) -> Parsed<usize> {
        let offset = self.peek().offset;
        if self.eat(symbol) {
            Ok(offset)
        } else {
            Err(self.unexpected(&format!("'{symbol}'")))
        }
    }

    fn unexpected(&self, expected: &str) -> Issue {
        let Token { text, offset, .. } = self.peek();
        Issue::new(
            *offset,
            format!("Syntax error: mismatched input '{text}' expecting {expected}"),
        )
    }
}

/// Whether `source` has a field name in backticks, which Kubernetes 1.35 cannot parse.
pub fn has_escaped_field(source: &str) -> bool {
    let is_escaped = |token: &Token<'_>| matches!(token.class, Class::Escaped);
    source.contains('`')
        && source.chars().count() <= SOURCE_MAX
        && lexer::tokens(source).is_ok_and(|all| all.iter().any(is_escaped))
}

/// The error that `source` would get in an environment without the method `name`. `None` if `source` does not call that
/// method.
pub fn refuse_method(source: &str, name: &str) -> Option<CompileError> {
    if !source.contains(name) || source.chars().count() > SOURCE_MAX {
        return None;
    }
    let tokens = lexer::tokens(source).ok()?;
    let call = tokens
        .windows(3)
        .find(|window| window.iter().map(|token| token.text).eq([".", name, "("]))?;
    Some(Issue::undeclared(call[2].offset, name, &[]).locate(source))
}

fn precedence(symbol: &str) -> Option<u8> {
    Some(match symbol {
        "?" => 0,
        "||" => 1,
        "&&" => 2,
        "<" | "<=" | ">" | ">=" | "==" | "!=" | "in" => 3,
        "+" | "-" => 4,
        "*" | "/" | "%" => 5,
        _ => return None,
    })
}
