// The types of the functions in project.mjs that TypeScript files use.

export const OBSTACLE: string | undefined
export function packInto(directory: string): Promise<string>
export function installOnce(directory: string, packages: string[], flags: string[]): Promise<void>
export function installNode(directory: string, version: string | number): Promise<string>
