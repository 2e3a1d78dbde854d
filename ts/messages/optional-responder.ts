import type { WaitOptions } from '../common/wait.ts'

/** A registered symbol, because another bundled copy of hearsay may have started the cluster. */
const OPTIONAL_RESPONDER = Symbol.for('hearsay.optionalResponder')

/** @internal Returns options with which a member without a responder is no failure in the request metrics. */
export function optionalResponder(options: WaitOptions): WaitOptions {
  return Object.assign({ [OPTIONAL_RESPONDER]: true }, options)
}

/** @internal Whether these options came from {@link optionalResponder}. */
export function isResponderOptional(options: WaitOptions | undefined): boolean {
  return options != null && OPTIONAL_RESPONDER in options
}
