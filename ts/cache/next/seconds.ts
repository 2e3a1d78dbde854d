/** The number of seconds that Next.js itself uses for "never". */
const NEVER_SECONDS = 0xffff_fffe

/** Converts a duration of a cache profile, which can be `Infinity` or a numeric string, to a JSON number. */
export const finiteSeconds = (seconds: number): number => Math.min(seconds, NEVER_SECONDS)
