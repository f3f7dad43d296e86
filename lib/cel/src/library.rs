//! The table of all CEL functions and operators. Each entry has its signatures, its cost formula and its
//! implementation. Invariant: an implementation checks the types of its arguments, because `dyn` lets any value reach
//! it.

pub(crate) mod authorizer;
pub(crate) mod conversions;
pub(crate) mod formats;
mod lists;
mod network;
mod operators;
mod optionals;
pub(crate) mod printf;
pub(crate) mod quantity;
mod semver;
mod signature;
mod strings;
pub(crate) mod time;

use std::collections::{BTreeMap, HashMap};
use std::sync::LazyLock;

use self::authorizer::Authorizer;
use crate::cost::{Cost, Meter};
use crate::error::{Result, no_overload};
use crate::pattern::Pattern;
use crate::types::Type;
use crate::value::Value;
use crate::value::list::List;

const LIBRARIES: [&[Function]; 11] = [
    operators::FUNCTIONS,
    conversions::FUNCTIONS,
    time::FUNCTIONS,
    optionals::FUNCTIONS,
    lists::FUNCTIONS,
    strings::FUNCTIONS,
    network::FUNCTIONS,
    quantity::FUNCTIONS,
    semver::FUNCTIONS,
    formats::FUNCTIONS,
    authorizer::FUNCTIONS,
];

type Implementation = for<'a> fn(&mut Args<'_, 'a>) -> Result<Value<'a>>;

/// An entry in the table of CEL functions: the overloads of one name that share an implementation and a cost formula.
#[derive(Debug)]
pub(crate) struct Function {
    pub(crate) name: &'static str,
    pub(crate) has_receiver: bool,
    /// The function's signatures, in the notation of [`signature`], such as `list(A), int -> A`.
    signatures: &'static str,
    pub(crate) cost: Cost,
    pub(crate) run: Implementation,
}

/// One signature of a function. A receiver is the first parameter.
#[derive(Debug)]
pub(crate) struct Overload {
    pub(crate) function: &'static Function,
    pub(crate) parameters: Vec<Type>,
    pub(crate) result: Type,
}

/// The arguments and context that a CEL function's implementation is called with. The evaluator charges the result's
/// memory to the meter. An implementation charges only data that can be much larger than its arguments, before it
/// allocates that data.
pub(crate) struct Args<'c, 'a> {
    pub(crate) values: &'c [Value<'a>],
    pub(crate) overload: &'static Overload,
    pub(crate) meter: &'c mut Meter,
    pub(crate) constant_pattern: Option<&'c Pattern>,
    pub(crate) patterns: &'c mut BTreeMap<String, Pattern>,
    pub(crate) authorizer: Option<&'a dyn Authorizer>,
}

/// All overloads of the function or operator `name`. Empty for an unknown name.
pub(crate) fn overloads(name: &str) -> &'static [Overload] {
    static BY_NAME: LazyLock<HashMap<&str, Vec<Overload>>> = LazyLock::new(|| {
        let mut by_name: HashMap<_, Vec<_>> = HashMap::new();
        for function in functions() {
            by_name
                .entry(function.name)
                .or_default()
                .extend(signature::overloads(function));
        }
        by_name
    });
    BY_NAME.get(name).map_or(&[], Vec::as_slice)
}

/// The names of all functions and operators. A name may occur several times.
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    functions().map(|function| function.name)
}

fn functions() -> impl Iterator<Item = &'static Function> {
    let constructors = formats::FORMATS.iter().map(|format| &format.constructor);
    LIBRARIES.into_iter().flatten().chain(constructors)
}

const fn function(name: &'static str, signatures: &'static str, run: Implementation) -> Function {
    Function {
        name,
        has_receiver: false,
        signatures,
        cost: Cost::Unit,
        run,
    }
}

const fn method(name: &'static str, signatures: &'static str, run: Implementation) -> Function {
    Function {
        has_receiver: true,
        ..function(name, signatures, run)
    }
}

/// The placeholder implementation for table entries that only give the type checker a signature. The evaluator handles
/// these operators itself, since they may skip operands.
fn short_circuiting<'a>(_: &mut Args<'_, 'a>) -> Result<Value<'a>> {
    Err(no_overload())
}

impl Function {
    const fn cost(self, cost: Cost) -> Function {
        Function { cost, ..self }
    }
}

impl Overload {
    /// Whether the values have the parameters' types. A list is judged by its first item.
    pub(crate) fn accepts(&self, values: &[Value<'_>]) -> bool {
        self.parameters
            .iter()
            .zip(values)
            .all(|(ty, value)| has_type(value, ty))
    }
}

impl<'c, 'a> Args<'c, 'a> {
    fn str(&self, position: usize) -> Result<&'c str> {
        self.values[position].as_str().ok_or_else(no_overload)
    }

    /// The string argument at `position`, for a function that parses it or searches for it. Charges the meter for each
    /// byte, which upstream's cost does not count.
    fn processed_str(&mut self, position: usize) -> Result<&'c str> {
        let text = self.str(position)?;
        self.meter.allocate(text.len()).map(|()| text)
    }

    fn int(&self, position: usize) -> Result<i64> {
        match self.values[position] {
            Value::Int(int) => Ok(int),
            _ => Err(no_overload()),
        }
    }

    /// The int argument at `position`, or `None` if the call lacks it. This is for a trailing parameter that only some
    /// overloads have.
    fn optional_int(&self, position: usize) -> Result<Option<i64>> {
        self.values
            .get(position)
            .map(|_| self.int(position))
            .transpose()
    }

    fn list(&self, position: usize) -> Result<&'c List<'a>> {
        match &self.values[position] {
            Value::List(list) => Ok(list),
            _ => Err(no_overload()),
        }
    }
}

fn has_type(value: &Value<'_>, ty: &Type) -> bool {
    match (value, ty) {
        (_, Type::Dyn | Type::Variable(_)) => true,
        (Value::List(list), Type::List(item)) => list
            .iter()
            .take(1)
            .flatten()
            .all(|first| has_type(&first, item)),
        _ => value.type_name() == ty.name(),
    }
}
