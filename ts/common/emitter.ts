import { EventEmitter } from 'node:events'

/** The events that Node.js emits on every emitter, and symbols such as `errorMonitor`. */
type Builtin = 'newListener' | 'removeListener' | symbol
// biome-ignore lint/suspicious/noExplicitAny: as in the types of Node.js
type AnyListener = (...args: any[]) => void

/** An `EventEmitter` whose types reject unknown event names, which those of Node.js accept. */
export interface Emitter<Events extends Record<keyof Events, unknown[]>> extends EventEmitter<Events> {
  // Two overloads for each method keep this type assignable to `EventEmitter<Events>`.
  on(name: Builtin, listener: AnyListener): this
  on<Name extends keyof Events>(name: Name, listener: (...args: Events[Name]) => void): this
  once(name: Builtin, listener: AnyListener): this
  once<Name extends keyof Events>(name: Name, listener: (...args: Events[Name]) => void): this
  off(name: Builtin, listener: AnyListener): this
  off<Name extends keyof Events>(name: Name, listener: (...args: Events[Name]) => void): this
  addListener(name: Builtin, listener: AnyListener): this
  addListener<Name extends keyof Events>(name: Name, listener: (...args: Events[Name]) => void): this
  prependListener(name: Builtin, listener: AnyListener): this
  prependListener<Name extends keyof Events>(name: Name, listener: (...args: Events[Name]) => void): this
  prependOnceListener(name: Builtin, listener: AnyListener): this
  prependOnceListener<Name extends keyof Events>(name: Name, listener: (...args: Events[Name]) => void): this
  removeListener(name: Builtin, listener: AnyListener): this
  removeListener<Name extends keyof Events>(name: Name, listener: (...args: Events[Name]) => void): this
}

/** The base class of an {@link Emitter}. */
export const Emitter: new <Events extends Record<keyof Events, unknown[]>>() => Emitter<Events> =
  EventEmitter as never
