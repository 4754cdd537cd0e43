//! The module `dfs._native`: [`dfs_client::FileSystem`] for the Python code in ../dfs.
//!
//! `calls` runs each call without the interpreter's lock, and `fork` makes a fork safe at any time.

mod bulk;
mod calls;
mod connection;
mod file;
mod fork;
mod owed;
mod writer;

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
    owed::prepare()?;
    module.add("ATTEMPTS_MAX", dfs_client::tree::ATTEMPTS_MAX)?;
    module.add_function(wrap_pyfunction!(owed::owes_files, module)?)?;
    module.add_function(wrap_pyfunction!(owed::raise_loss, module)?)?;
    module.add_function(wrap_pyfunction!(owed::settle_files, module)?)?;
    module.add_class::<connection::Connection>()?;
    module.add_class::<file::Handle>()?;
    module.add_function(wrap_pyfunction!(bulk::read_files, module)?)?;
    module.add_function(wrap_pyfunction!(bulk::read_ranges, module)?)?;
    module.add_function(wrap_pyfunction!(bulk::remove, module)?)?;
    module.add_function(wrap_pyfunction!(bulk::write_files, module)?)?;
    module.add_function(wrap_pyfunction!(panic, module)?)
}
