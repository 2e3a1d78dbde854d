// The types of the parts of runner.mjs that TypeScript files use.

type Parser<T> = (text: string) => T

export const flag: 'flag'
export const integers: Parser<number[]>
export const text: Parser<string>
export const integer: Parser<number>
export function someOf(names: string[]): Parser<string[]>
export function setUp<T extends Record<string, Parser<unknown> | typeof flag>>(
  parsers: T,
): Promise<{ options: { [Name in keyof T]?: T[Name] extends Parser<infer Value> ? Value : boolean } }>
export function repeat<T>(count: number, measure: (repetition: number) => Promise<T>): Promise<T[]>
export function startTable(...headings: string[]): (...cells: (string | number)[]) => void
