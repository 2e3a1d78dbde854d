// The types of the parts of processes.mjs that TypeScript files use.

export function usage(pid: number | undefined): { cpuMs: number; rssBytes: number; ownBytes: number }
export function within<T>(promise: Promise<T>, ms: number): Promise<T>
export function quantile(values: number[], share: number): number
