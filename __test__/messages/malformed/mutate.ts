import { deflateRawSync, inflateRawSync } from 'node:zlib'
import { attempt } from '../../../ts/common/errors.ts'

/** Boundary values of each type. */
const SCALARS = [undefined, null, true, 0, -1, 1.5, 7, 2 ** 53, 1e300, '', 'text', '__proto__']
const ODD: unknown[] = [
  ...SCALARS,
  [],
  [null],
  [[]],
  ['a', 1],
  {},
  { version: 2 },
  { toString: 1 },
  { length: 1e9 },
]
/** Values that only the codec of the integrations can encode. */
const RICH = [Buffer.alloc(0), Buffer.from([255, 0, 7]), 1n, new Date(0)]

/** Returns a copy of a valid payload with one part replaced, removed or corrupted. */
export function mutate(value: unknown, random: () => number, isJson: boolean): unknown {
  const below = (count: number): number => Math.floor(random() * count)
  if (Buffer.isBuffer(value) && random() < 0.9) return mutateBytes(value, random)
  const keys =
    typeof value === 'object' && value !== null && !Buffer.isBuffer(value) ? Object.keys(value) : []
  if (keys.length === 0 || random() < 0.15) {
    const odd = isJson ? ODD : [...ODD, ...RICH]
    return odd[below(odd.length)]
  }
  const copy = (Array.isArray(value) ? [...value] : { ...(value as object) }) as Record<string, unknown>
  const key = keys[below(keys.length)] as string
  copy[key] = mutate(copy[key], random, isJson)
  return copy
}

const mutateJson = (text: Buffer, random: () => number): Buffer =>
  Buffer.from(JSON.stringify(mutate(JSON.parse(text.toString()), random, true)) ?? '')

/**
 * Corrupts `bytes`. Compressed or length-prefixed JSON is mutated inside its wrapper, because raw corruption
 * would rarely pass the outer check.
 */
export function mutateBytes(bytes: Buffer, random: () => number): Buffer {
  const within =
    attempt(() => deflateRawSync(mutateJson(inflateRawSync(bytes), random))) ??
    attempt(() => {
      const end = 4 + bytes.readUInt32LE()
      const head = mutateJson(bytes.subarray(4, end), random)
      return Buffer.concat([Buffer.from(Uint32Array.of(head.length).buffer), head, bytes.subarray(end)])
    })
  if (within !== undefined && random() < 0.8) return within
  const at = Math.floor(random() * bytes.length)
  if (random() < 0.3) return bytes.subarray(0, at)
  const copy = Buffer.from(bytes)
  copy[at] = random() * 256
  return copy
}
