//! Converts the interface of a class (its methods and their parameters) between Rust and the types
//! in `concoord._base.interface`.

use concoord_protocol::interface::{Interface, Method, Parameter, ParameterKind};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

type ParameterTuple = (String, u8, Option<String>, String);
type MethodTuple = (String, String, Vec<ParameterTuple>, String, bool);
/// An interface as Python receives it: the name of the class, its docstring, and its methods.
pub type InterfaceTuple = (String, String, Vec<MethodTuple>);

/// The kinds of parameters. The position of each kind is its number in Python's
/// `inspect.Parameter.kind`.
const KINDS: [ParameterKind; 5] = [
    ParameterKind::PositionalOnly,
    ParameterKind::PositionalOrKeyword,
    ParameterKind::VarPositional,
    ParameterKind::KeywordOnly,
    ParameterKind::VarKeyword,
];

/// Converts an interface to nested tuples, which Python can receive.
pub fn to_python(interface: &Interface) -> InterfaceTuple {
    let parameter = |Parameter { name, kind, default, annotation }: &Parameter| {
        let kind = KINDS.iter().position(|each| each == kind).expect("all kinds are listed");
        let kind = u8::try_from(kind).expect("there are five kinds");
        (name.clone(), kind, default.clone(), annotation.clone())
    };
    let method = |Method { name, doc, parameters, returns, read_only }: &Method| {
        let parameters = parameters.iter().map(parameter).collect();
        (name.clone(), doc.clone(), parameters, returns.clone(), *read_only)
    };
    let methods = interface.methods.iter().map(method).collect();
    (interface.class.clone(), interface.doc.clone(), methods)
}

/// The fields of a Python `Interface` object. `try_into` converts them to the Rust [`Interface`].
#[derive(FromPyObject)]
pub struct PythonInterface {
    name: String,
    doc: String,
    methods: Vec<PythonMethod>,
}

#[derive(FromPyObject)]
struct PythonMethod {
    name: String,
    doc: String,
    parameters: Vec<PythonParameter>,
    returns: String,
    read_only: bool,
}

#[derive(FromPyObject)]
struct PythonParameter {
    name: String,
    kind: usize,
    default: Option<String>,
    annotation: String,
}

impl TryFrom<PythonInterface> for Interface {
    type Error = PyErr;

    fn try_from(PythonInterface { name, doc, methods }: PythonInterface) -> PyResult<Self> {
        let parameter = |PythonParameter { name, kind, default, annotation }| {
            let kind = KINDS.get(kind).copied();
            let kind = kind.ok_or_else(|| {
                PyValueError::new_err("internal error: invalid kind of parameter")
            })?;
            Ok(Parameter { name, kind, default, annotation })
        };
        let method = |PythonMethod { name, doc, parameters, returns, read_only }| {
            let parameters = parameters.into_iter().map(parameter).collect::<PyResult<_>>()?;
            Ok(Method { name, doc, parameters, returns, read_only })
        };
        let methods = methods.into_iter().map(method).collect::<PyResult<_>>()?;
        Ok(Self { class: name, doc, methods })
    }
}
