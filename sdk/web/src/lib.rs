//! `mls-client` in WebAssembly. One instance of the module is one client. It works in steps: [`begin_step`], [`run_step`], [`end_step`].
//!
//! It does no IO. Its host (`sdk/typescript/src/core/host.ts`) stores what a step has written, and only then makes the step's
//! calls and emits its events. So nothing is sent or emitted before it is stored, although storage is asynchronous there.
#![cfg(target_family = "wasm")]

mod calls;
mod failure;
mod file;
mod open;
mod protocol;
mod requests;

use std::cell::RefCell;

use mls_client::{
    app::{Error, ErrorReason},
    runtime,
};
use serde::{Deserialize, Serialize};
use wasm_bindgen::prelude::*;

use self::{
    open::Open,
    protocol::{Input, Output, Reply, Step},
};

thread_local! {
    static CLIENT: RefCell<Option<Open>> = const { RefCell::new(None) };
    /// Of the step that is under way.
    static OUTPUTS: RefCell<Vec<Output>> = RefCell::default();
    static INPUTS: RefCell<Vec<Input>> = RefCell::default();
    static RESULT: RefCell<Option<Step>> = RefCell::default();
}

#[derive(Deserialize)]
struct Numbered {
    number: u32,
}

fn output(output: Output) {
    OUTPUTS.with_borrow_mut(|outputs| outputs.push(output));
}

/// Takes what has come.
#[wasm_bindgen]
pub fn begin_step(inputs: Vec<JsValue>) -> Result<(), JsValue> {
    for input in inputs {
        match serde_wasm_bindgen::from_value(input.clone()) {
            Ok(input) => INPUTS.with_borrow_mut(|inputs| inputs.push(input)),
            // An argument of the wrong type fails its request, and not the client.
            Err(error) => {
                let Numbered { number } = serde_wasm_bindgen::from_value(input)?;
                reply(number, Err(Error::malformed(format!("an argument has the wrong type: {error}"))));
            }
        }
    }
    Ok(())
}

/// Works until everything waits or the host is due its turn. The host may suspend this call to load a page, which is possible only because
/// it has no arguments and no result that JavaScript would have to convert.
#[wasm_bindgen]
pub fn run_step() {
    INPUTS.take().into_iter().for_each(take);
    let timer = runtime::run();
    // A caller that gets a reply has seen the views and events that led to it.
    let after = OUTPUTS.take();
    CLIENT.with_borrow_mut(|client| client.iter_mut().for_each(Open::emit_events));
    let mut outputs = OUTPUTS.take();
    outputs.extend(after.into_iter().chain(calls::consumed()));
    let timer_ms = timer.map(|timer| (timer.as_secs_f64() * 1e3).ceil());
    RESULT.set(Some(Step { erases: file::take_erases(), outputs, timer_ms }));
}

/// Returns what is to be done.
#[wasm_bindgen]
pub fn end_step() -> Result<JsValue, JsValue> {
    Ok(RESULT.take().serialize(&serde_wasm_bindgen::Serializer::new().serialize_maps_as_objects(true))?)
}

fn take(input: Input) {
    match input {
        Input::Open { number, settings } => {
            // Otherwise the host would learn only that something was unreachable.
            std::panic::set_hook(Box::new(|panic| wasm_bindgen::throw_str(&panic.to_string())));
            runtime::spawn(async move {
                let opened = Open::new(settings).await.map(|open| {
                    CLIENT.set(Some(open));
                    Reply::Done
                });
                reply(number, opened);
            });
        }
        Input::Request { number, request } => {
            let open =
                CLIENT.with_borrow(|open| open.as_ref().map(|open| (open.app.clone(), open.kept_messages)));
            let Some((app, kept_messages)) = open else {
                return reply(number, Err(Error::new(ErrorReason::Internal, "no client is open")));
            };
            runtime::spawn(
                async move { reply(number, requests::answer(&app, kept_messages, request).await) },
            );
        }
        Input::Answer { call, message } => calls::answer(call, Ok(message)),
        Input::End { call, failure } => calls::end(call, failure),
    }
}

fn reply(number: u32, reply: Result<Reply, Error>) {
    output(match reply {
        Ok(value) => Output::Reply { number, value },
        Err(error) => Output::Failed { number, failure: error.into() },
    });
}
