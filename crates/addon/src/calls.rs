//! A fast path for frequent calls.
//!
//! For each method call, napi-rs unwraps and checks the Rust object behind `this`, which takes longer than
//! most of these methods. A function that is made from a closure avoids that cost, so such functions replace
//! the methods when the addon is loaded. The `#[napi]` declarations still generate the TypeScript types.
//!
//! A member lives long. Its methods become getters on the prototype, and on first access a getter defines a
//! closure on the instance, which captures the member and shadows the getter.
//!
//! Creating a closure takes microseconds, which a small Merkle tree would never win back. Its frequent calls
//! are therefore static, and take the tree's ID.

use std::rc::Rc;

use napi::bindgen_prelude::{
    ClassInstance, FromNapiValue, FunctionCallContext, JsObjectValue, JsValue, Object, This, ToNapiValue, sys,
};
use napi::{Env, Property, PropertyAttributes, Status};
use napi_derive::napi;

use crate::cluster::NativeCluster;
use crate::convert::JsError;
use crate::merkle::NativeMerkle;
use crate::tools::NativePhi;

/// A type-erased method, whose arguments and result are Node-API values.
type Call = Rc<dyn Fn(&NativeCluster, &FunctionCallContext<'_>) -> napi::Result<sys::napi_value>>;

/// Replaces the methods when the addon is loaded.
#[napi(module_exports)]
pub fn replace_methods(exports: Object<'_>, env: Env) -> napi::Result<()> {
    let mut tree: Object<'_> = exports.get_named_property_unchecked("NativeMerkle")?;
    tree.define_properties(&[
        static_function(&env, "setText", NativeMerkle::set_text)?,
        static_function(&env, "setBytes", NativeMerkle::set_bytes)?,
        static_function(&env, "delete", NativeMerkle::delete)?,
        static_function(&env, "has", NativeMerkle::has)?,
        static_function(&env, "size", NativeMerkle::size)?,
        static_function(&env, "root", NativeMerkle::root)?,
    ])?;
    let mut detector: Object<'_> = exports.get_named_property_unchecked("NativePhi")?;
    detector.define_properties(&[
        static_function(&env, "heartbeats", NativePhi::heartbeats)?,
        static_function(&env, "phi", NativePhi::phi)?,
        static_function(&env, "phiAll", NativePhi::phi_all)?,
    ])?;
    let class: Object<'_> = exports.get_named_property_unchecked("NativeCluster")?;
    let mut prototype: Object<'_> = class.get_named_property_unchecked("prototype")?;
    prototype.define_properties(&[
        function("drain", NativeCluster::drain)?,
        function("setText", NativeCluster::set_text)?,
        function("setBytes", NativeCluster::set_bytes)?,
        function("setDefault", NativeCluster::set_default)?,
        function("delete", NativeCluster::delete)?,
        function("getText", NativeCluster::get_text)?,
        function("getBytes", NativeCluster::get_bytes)?,
        function("has", NativeCluster::has)?,
        function("length", NativeCluster::length)?,
        function("scan", NativeCluster::scan)?,
        function("me", NativeCluster::me)?,
        function("member", NativeCluster::member)?,
        function("members", NativeCluster::members)?,
        function("liveCount", NativeCluster::live_count)?,
        function("publish", NativeCluster::publish)?,
        function("request", NativeCluster::request)?,
        function("endRequest", NativeCluster::end_request)?,
        function("isAbandoned", NativeCluster::is_abandoned)?,
        function("answerRequest", NativeCluster::answer_request)?,
        function("send", NativeCluster::send)?,
        function("answer", NativeCluster::answer)?,
        function("flushMessages", NativeCluster::flush_messages)?,
        function("flushCorked", NativeCluster::flush_corked)?,
        function("received", NativeCluster::received)?,
        function("drainMessages", NativeCluster::drain_messages)?,
        function("checkEventLoop", NativeCluster::check_event_loop)?,
        function("lock", NativeCluster::lock)?,
        function("unlock", NativeCluster::unlock)?,
        function("attendLocks", NativeCluster::attend_locks)?,
        function("holdsLock", NativeCluster::holds_lock)?,
    ])
}

fn static_function<A>(env: &Env, name: &str, method: impl Method<Env, A>) -> napi::Result<Property> {
    let function =
        env.create_function_from_closure::<(), _, _>(name, move |call| method.call(call.env, &call))?;
    Ok(Property::new().with_utf8_name(name)?.with_value(&function))
}

fn function<A>(name: &'static str, method: impl Method<NativeCluster, A>) -> napi::Result<Property> {
    accessor(name, Rc::new(move |member, call| method.call(member, call)))
}

/// Creates the getter that defines a closure on its instance. It is separate from [`function`] to avoid one
/// copy per signature.
fn accessor(name: &'static str, method: Call) -> napi::Result<Property> {
    let attributes = PropertyAttributes::Configurable | PropertyAttributes::Enumerable;
    let property = Property::new().with_utf8_name(name)?.with_property_attributes(attributes);
    Ok(property.with_getter_closure(move |env, mut this: This<'_>| {
        // SAFETY: both values come from this getter's call. A `this` of another class is rejected.
        let object = unsafe { ClassInstance::<NativeCluster>::from_napi_value(env.raw(), this.raw()) }?;
        let (member, method) = (NativeCluster::clone(&object), Rc::clone(&method));
        let function =
            env.create_function_from_closure::<(), _, _>(name, move |call| method(&member, &call))?;
        this.define_properties(&[Property::new().with_utf8_name(name)?.with_value(&function)])?;
        Ok(function.raw())
    }))
}

/// A function of `Receiver` and of these arguments from JavaScript.
trait Method<Receiver, Arguments>: 'static {
    /// Converts the arguments, calls the method and converts its result.
    fn call(&self, receiver: &Receiver, call: &FunctionCallContext<'_>) -> napi::Result<sys::napi_value>;
}

macro_rules! method {
    ($($argument:ident $at:literal),*) => {
        impl<Receiver, F, R, $($argument),*> Method<Receiver, ($($argument,)*)> for F
        where
            F: Fn(&Receiver, $($argument),*) -> Result<R, JsError> + 'static,
            R: ToNapiValue,
            $($argument: FromNapiValue),*
        {
            fn call(&self, receiver: &Receiver, call: &FunctionCallContext<'_>) -> napi::Result<sys::napi_value> {
                result(call.env, self(receiver, $(argument::<$argument>(call, $at)?),*))
            }
        }
    };
}

method!();
method!(A 0);
method!(A 0, B 1);
method!(A 0, B 1, C 2);
method!(A 0, B 1, C 2, D 3);
method!(A 0, B 1, C 2, D 3, E 4);
method!(A 0, B 1, C 2, D 3, E 4, G 5);

/// Converts the argument at index `at`. A missing argument is `undefined`. Not inlined, to keep the binary
/// small.
#[inline(never)]
fn argument<T: FromNapiValue>(call: &FunctionCallContext<'_>, at: usize) -> napi::Result<T> {
    if at < call.length() {
        return call.get(at);
    }
    let env = call.env.raw();
    // SAFETY: JavaScript calls this function, and both values belong to the environment of the call.
    unsafe { T::from_napi_value(env, ToNapiValue::to_napi_value(env, ())?) }
}

/// Converts a result to a JavaScript value, or throws its error.
#[inline(never)]
fn result<R: ToNapiValue>(env: &Env, result: Result<R, JsError>) -> napi::Result<sys::napi_value> {
    match result {
        // SAFETY: as in `argument`.
        Ok(value) => unsafe { R::to_napi_value(env.raw(), value) },
        Err(error) => Err(throw(env, error)),
    }
}

/// Throws an error object. `Env::throw_error` would fail for a message with U+0000, as in a namespace's keys.
#[cold]
fn throw(env: &Env, error: JsError) -> napi::Error {
    let thrown = env.throw(napi::JsError::from(error).into_unknown(*env));
    thrown.err().unwrap_or_else(|| napi::Error::from_status(Status::PendingException))
}
