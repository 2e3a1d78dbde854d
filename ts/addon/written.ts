// The addon answers a write with one string, which is cheaper than an object: the version, and `!` if the
// member writes faster than it can replicate.

const VERSION_LENGTH = 32

/** The version in the addon's answer to a write. */
export const writtenVersion = (answer: string): string => answer.slice(0, VERSION_LENGTH)

/** Whether the addon's answer to a write says that the member writes faster than it can replicate. */
export const isBacklogged = (answer: string): boolean => answer.length > VERSION_LENGTH
