//! `mls-client` in WebAssembly. One instance of the module is one client, and has one function: [`step`].
//!
//! It does no IO. Its host (`sdk/typescript/src/core/host.ts`) stores the blocks that a step has written, and only then makes the step's
//! calls and tells its events. So nothing is sent or told before it is stored, although storage is asynchronous there.
#![cfg(target_family = "wasm")]

mod calls;
mod failure;
mod file;
mod people;
mod protocol;
mod requests;
mod telling;

use std::{cell::RefCell, rc::Rc};

use mls_client::runtime;
use serde::Serialize;
use wasm_bindgen::prelude::*;

use self::{
    failure::Failure,
    protocol::{Input, Output, Reply, Step},
    requests::Open,
    telling::EventMapper,
};

thread_local! {
    static CLIENT: RefCell<Option<(Rc<Open>, EventMapper)>> = const { RefCell::new(None) };
    /// Of the step that is under way.
    static OUTPUTS: RefCell<Vec<Output>> = RefCell::default();
}

fn output(output: Output) {
    OUTPUTS.with_borrow_mut(|outputs| outputs.push(output));
}

/// Takes what has come, and works until everything waits or the host is due its turn. Returns what is to be stored and done.
#[wasm_bindgen]
pub fn step(inputs: JsValue) -> Result<JsValue, JsValue> {
    serde_wasm_bindgen::from_value::<Vec<Input>>(inputs)?.into_iter().for_each(take);
    let timer = runtime::run();
    // Whoever gets a reply has seen the views and events that led to it.
    let after = OUTPUTS.take();
    CLIENT.with_borrow_mut(|client| client.iter_mut().for_each(|(open, teller)| teller.tell(open)));
    let mut outputs = OUTPUTS.take();
    outputs.extend(after.into_iter().chain(calls::consumed()));
    let (blocks, erases) = file::take_changes();
    let step =
        Step { blocks, erases, outputs, timer_ms: timer.map(|timer| (timer.as_secs_f64() * 1e3).ceil()) };
    Ok(step.serialize(&serde_wasm_bindgen::Serializer::new().serialize_maps_as_objects(true))?)
}

fn take(input: Input) {
    match input {
        Input::Open { number, file, settings } => {
            // Otherwise the host would learn only that something was unreachable.
            std::panic::set_hook(Box::new(|panic| wasm_bindgen::throw_str(&panic.to_string())));
            let opened = Open::new(file, settings).map(|open| {
                let teller = EventMapper::new(&open);
                CLIENT.set(Some((Rc::new(open), teller)));
                Reply::Done
            });
            reply(number, opened);
        }
        Input::Request { number, request } => {
            let Some(open) = CLIENT.with_borrow(|client| client.as_ref().map(|(open, _)| Rc::clone(open)))
            else {
                return reply(number, Err(Failure::new("INTERNAL", "no client is open")));
            };
            runtime::spawn(async move { reply(number, open.answer(request).await) });
        }
        Input::Answer { call, message } => calls::answer(call, Ok(message)),
        Input::End { call, failure } => calls::end(call, failure),
    }
}

fn reply(number: u32, reply: Result<Reply, Failure>) {
    output(match reply {
        Ok(value) => Output::Reply { number, value },
        Err(failure) => Output::Failed { number, failure },
    });
}
