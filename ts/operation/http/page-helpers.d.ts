// Declares what `page-work.js` uses of the script in page.html. In the page, both share one global scope.
import type { JobSummary, RosterSummary } from '../operator/work-types.ts'

/** A cell of a table. */
export type Cell = string | { text: string; class?: string }

export const state: {
  jobs: (JobSummary & { isStalled: boolean })[]
  rosters: readonly RosterSummary[] | null
}
export function $(selector: string): HTMLElement
/** Creates an element. The option `text` is its content, and all others are attributes. */
export function element<Tag extends keyof HTMLElementTagNameMap>(
  name: Tag,
  options?: Record<string, string | undefined>,
  ...children: (Node | string)[]
): HTMLElementTagNameMap[Tag]
export function set(node: Element, text: string): void
export function note(node: HTMLElement, text: string): void
export function fill(table: HTMLTableElement, rows: readonly (readonly Cell[])[]): void
export function short(text: string): Cell
export function names(list: readonly string[]): string
export function opener(text: string, box: HTMLElement, fill?: () => unknown): HTMLButtonElement
export function read<Answer>(path: string): Promise<Answer>
export function draw(): void
