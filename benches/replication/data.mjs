// What both sides of the benchmark write.

/** 100 bytes as JSON. */
export const VALUE = 'v'.repeat(98)
/** Writes in one turn of the event loop, or in one `MSET` of Redis. */
export const BATCH = 1_000
export const keyOf = (i) => `user/${String(i).padStart(9, '0')}`
