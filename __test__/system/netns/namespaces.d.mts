// The types of the parts of namespaces.mjs that TypeScript files use.

export function sh(line: string[], input?: string): void
