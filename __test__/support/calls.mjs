// The child's side of `MemberProcess`. The parent sends `{ id, call, args }` over IPC, and receives
// `{ id, result }` or `{ id, error }`. This file has no imports, so that it can be copied into other
// projects.

/** @param {number} [ms] */
const blockEventLoop = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms)

/**
 * Serves the parent's calls with these functions. Every child also has two built-in calls:
 *
 * - `loaded()` does nothing, so it resolves once the script has called `answer`.
 * - `blockEventLoop(ms)` resolves, and then blocks the event loop for `ms`, or forever without it.
 *
 * @param {Record<string, Function>} calls
 */
export function answer(calls) {
  process.on('message', async ({ id, call, args }) => {
    try {
      if (call === 'loaded') process.send({ id })
      // Blocking in the callback ensures that no other work runs after the response.
      else if (call === 'blockEventLoop') process.send({ id }, () => blockEventLoop(...args))
      else process.send({ id, result: await calls[call](...args) })
    } catch (error) {
      process.send({ id, error: `${error?.code ?? ''} ${error?.message ?? error}`.trim() })
    }
  })
  // A child must not outlive a killed parent. With the code 0, its member would first wait for its peers.
  process.on('disconnect', () => process.exit(1))
}
