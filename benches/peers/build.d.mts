// The types of the parts of build.mjs that TypeScript files use.

export function prepare(names: string[]): Promise<Record<string, string>>
