//! The module `dfs._native`: [`dfs_client::FileSystem`] for the Python code in ../dfs.
//!
//! `calls` runs each call without the interpreter's lock, and `fork` makes a fork safe at any time.

mod calls;
mod connection;
mod file;
mod fork;

use pyo3::prelude::*;

/// Panics as a defect of the library would. Only tests call it.
#[pyfunction]
fn panic(py: Python<'_>) -> PyResult<()> {
    calls::run(py, (None, calls::Effect::None), || {
        panic!("a test has asked for this")
    })
}

#[pymodule]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    fork::prepare()?;
    module.add_class::<connection::Connection>()?;
    module.add_class::<file::Handle>()?;
    module.add_function(wrap_pyfunction!(panic, module)?)
}
