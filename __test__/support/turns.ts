/** Runs `work`, and returns the most by which `count` has grown within one turn of the event loop. */
export async function mostPerTurn(count: () => number, work: () => Promise<unknown>): Promise<number> {
  let [most, before] = [0, count()]
  const sample = (): void => {
    most = Math.max(most, count() - before)
    before = count()
  }
  let next = setImmediate(function everyTurn() {
    sample()
    next = setImmediate(everyTurn)
  })
  await work().finally(() => clearImmediate(next))
  sample()
  return most
}

/** Replaces a method with one that counts its calls, and returns a function that reads the count. */
export function countCalls<T extends object>(target: T, method: keyof T): () => number {
  const original = target[method] as (...args: unknown[]) => unknown
  let count = 0
  Reflect.set(target, method, function (this: unknown, ...args: unknown[]) {
    count++
    return Reflect.apply(original, this, args)
  })
  return () => count
}
