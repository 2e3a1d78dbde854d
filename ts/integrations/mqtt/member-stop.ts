import { internalsOf } from '../../internals.js'

/** Calls `listener` when the member has stopped. The returned function cancels that, and frees the listener. */
export function onMemberStop(cluster: object, listener: (() => void) | undefined): () => void {
  void internalsOf(cluster).stopped?.then(() => listener?.())
  return () => {
    listener = undefined
  }
}
