// Records the start, the end and the result of calls in the members of a crew, and collects them in the trial.

/** Milliseconds of the monotonic clock that all processes of a machine share. */
export const now = () => Number(process.hrtime.bigint()) / 1e6

/**
 * The function by which a member records its calls. It takes the fields of a call and `act`, which makes the call and may add fields. It resolves
 * with the call, whose `result` is `ok` or the code of an error. `run` tells the processes of one name apart.
 */
export function recorder({ name, id: run }) {
  let count = 0
  const tell = (call) => new Promise((resolve) => process.send({ call }, resolve))
  return async (fields, act) => {
    const call = { ...fields, id: `${name}/${run}/${count++}`, name, run, start: now() }
    // The trial must know of a write also if this process is killed right after it.
    await tell(call)
    try {
      await act(call)
      call.result = 'ok'
    } catch (error) {
      call.result = error.code ?? String(error)
    }
    call.end = now()
    void tell(call)
    return call
  }
}

/** The calls of all members of a crew. */
export class History {
  #calls = new Map()
  #exits = new WeakMap()

  /** For the option `heard` of a crew. */
  heard = ({ call }, member) => {
    if (!this.#exits.has(member)) this.#exits.set(member, member.exited.then(now))
    this.#calls.set(call.id, { call, exit: this.#exits.get(member) })
  }

  /** All calls, once the members have ended. A call that its process did not survive ends with the process, and has no result. */
  async calls() {
    const calls = []
    for (const { call, exit } of this.#calls.values()) calls.push({ ...call, end: call.end ?? (await exit) })
    return calls
  }
}

/** How many calls there were of each kind and result. */
export function tally(calls) {
  const counts = {}
  for (const { op, result = 'killed' } of calls) {
    const kind = result === 'ok' ? op : `${op}: ${result}`
    counts[kind] = (counts[kind] ?? 0) + 1
  }
  return counts
}
