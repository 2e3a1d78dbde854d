// The types of the functions in tools.mjs that TypeScript files use.

export interface RunOptions {
  captures?: boolean
  collect?: boolean
  onOutput?: (text: string) => void
  yields?: boolean
  quiet?: boolean
  silent?: boolean
  toStderr?: boolean
  cwd?: string
  env?: NodeJS.ProcessEnv
}

export const ROOT: string
export const tools: Record<'npm' | 'ts' | 'cargo' | 'git' | 'ava' | 'biome' | 'typecheck', string[]>
export function run(
  line: string[],
  options?: RunOptions,
): Promise<{ code: number; output: string; stdout: string }>
export function must(line: string[], options?: RunOptions): Promise<string>
export function which(name: string, ...folders: string[]): string | undefined
export function machine(): { text: string }
export function temporary(name: string): string
export function fingerprint(paths: string[], extra?: string): string
export function choose(given: string | undefined, all: string[]): string[]
export function tally(): { say(ok: boolean | undefined, text: string): void; end(): void }
export function isFresh(step: string, print: string): boolean
export function markFresh(step: string, print: string): void
