import { perProcess } from '../common/per-process.ts'
import type { State } from './state.ts'

/** Returns the state of one of hearsay's own namespaces. The name lacks the prefix `hearsay/`. */
export type ReservedReader = (name: string) => State

const readers = perProcess('reserved state readers', () => new WeakMap<object, ReservedReader>())

/** Sets the function behind {@link reservedStateOf}, for the cluster whose state is `root`. */
export function setReservedReader(root: object, reader: ReservedReader): void {
  readers.set(root, reader)
}

/** Lets operators read one of hearsay's own namespaces, without opening it and so without using up a namespace. */
export const reservedStateOf = ({ state }: { state: State }, name: string): State =>
  (readers.get(state) as ReservedReader)(name)
