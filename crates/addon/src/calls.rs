//! A fast path for frequently called methods.
//!
//! For each method call, napi-rs unwraps and checks the Rust object behind `this`, which takes longer than
//! most of these methods. A closure that captures its member avoids that cost. These methods are therefore
//! replaced with getters on the prototype. On first access, a getter defines such a closure on the instance,
//! which shadows the getter. This is invisible to callers, and a member allocates only the closures that it
//! uses.

use std::rc::Rc;

use napi::bindgen_prelude::{
    ClassInstance, FromNapiValue, FunctionCallContext, JsObjectValue, JsValue, Object, This, ToNapiValue, sys,
};
use napi::{Env, Property, PropertyAttributes, Status};
use napi_derive::napi;

use crate::cluster::NativeCluster;
use crate::convert::JsError;

/// A type-erased method, whose arguments and result are Node-API values.
type Call = Rc<dyn Fn(&NativeCluster, &FunctionCallContext<'_>) -> napi::Result<sys::napi_value>>;

/// Replaces the methods when the addon is loaded.
#[napi(module_exports)]
pub fn replace_methods(exports: Object<'_>) -> napi::Result<()> {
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

fn function<A>(name: &'static str, method: impl Method<A>) -> napi::Result<Property> {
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

/// A method of [`NativeCluster`] with these arguments.
trait Method<Arguments>: 'static {
    /// Converts the arguments, calls the method and converts its result.
    fn call(&self, member: &NativeCluster, call: &FunctionCallContext<'_>) -> napi::Result<sys::napi_value>;
}

macro_rules! method {
    ($($argument:ident $at:literal),*) => {
        impl<F, R, $($argument),*> Method<($($argument,)*)> for F
        where
            F: Fn(&NativeCluster, $($argument),*) -> Result<R, JsError> + 'static,
            R: ToNapiValue,
            $($argument: FromNapiValue),*
        {
            fn call(&self, member: &NativeCluster, call: &FunctionCallContext<'_>) -> napi::Result<sys::napi_value> {
                result(call.env, self(member, $(argument::<$argument>(call, $at)?),*))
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
        Err(error) => {
            env.throw_error(&error.reason, Some(error.status))?;
            Err(napi::Error::from_status(Status::PendingException))
        }
    }
}
