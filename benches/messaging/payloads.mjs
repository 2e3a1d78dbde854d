// The payloads of `compare.mjs`. Every system sends JSON objects, as hearsay does by default, and pays for encoding and
// decoding them. Only the `bytes` column of hearsay sends raw bytes.

export const codec = process.env.BENCH_CODEC ?? 'json'

/** Approximate length of a JSON payload with an empty `text`. */
const FIELD_BYTES = 52
const fillers = new Map()

function filler(bytes) {
  if (!fillers.has(bytes)) fillers.set(bytes, 'x'.repeat(bytes - FIELD_BYTES))
  return fillers.get(bytes)
}

/** For each codec, how to create a payload of about `bytes` bytes, and how to read its send time and sequence number. */
export const payloads = {
  json: {
    create: (bytes, sentAt, number) => ({ sentAt, number, text: filler(bytes) }),
    read: (payload) => payload,
  },
  bytes: {
    create(bytes, sentAt, number) {
      const payload = Buffer.allocUnsafe(bytes)
      payload.writeDoubleLE(sentAt)
      payload.writeUInt32LE(number, 8)
      return payload
    },
    read({ buffer, byteOffset, byteLength }) {
      const payload = Buffer.from(buffer, byteOffset, byteLength)
      return { sentAt: payload.readDoubleLE(0), number: payload.readUInt32LE(8) }
    },
  },
}
