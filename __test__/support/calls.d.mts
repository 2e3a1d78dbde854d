export function answer(calls: Record<string, (...args: never[]) => unknown>): void
