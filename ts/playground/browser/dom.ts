// Builds elements. Strings always become text nodes, so keys and values are never parsed as markup.
import { plain } from '../../common/plain.ts'

export type Child = Node | string | false | null | undefined
type Attributes = Readonly<Record<string, string | number | undefined>>

/** Replaces the children of an element, and skips those that are not nodes or text. */
export function fill<E extends Element>(parent: E, ...children: Child[]): E {
  parent.replaceChildren(
    ...children.flatMap((child) => (typeof child === 'string' ? plain(child) : child || [])),
  )
  return parent
}

export function setAttributes<E extends Element>(element: E, attributes: Attributes): E {
  for (const [name, value] of Object.entries(attributes))
    if (value !== undefined) element.setAttribute(name, String(value))
  return element
}

export const html = (tag: string, attributes: Attributes = {}, ...children: Child[]): HTMLElement =>
  fill(setAttributes(document.createElement(tag), attributes), ...children)

export const svg = (tag: string, attributes: Attributes = {}, ...children: Child[]): SVGElement =>
  fill(setAttributes(document.createElementNS('http://www.w3.org/2000/svg', tag), attributes), ...children)

export const byId = <E extends Element = HTMLElement>(id: string): E => document.querySelector(`#${id}`) as E

/** Sets a text only if it differs, so that a selection survives and screen readers stay quiet. */
export function setText(element: Element, text: string): void {
  if (element.textContent !== plain(text)) fill(element, text)
}

/** Enables or disables a button. Unlike the attribute `disabled`, this lets it keep the focus. */
export function setEnabled(id: string, isEnabled: boolean): void {
  setAttributes(byId(id), { 'aria-disabled': String(!isEnabled) })
}

/** Calls `act` when a button is pressed while it is enabled. */
export function onPress(id: string, act: () => unknown): void {
  const button = byId(id)
  button.addEventListener('click', () => {
    if (button.getAttribute('aria-disabled') !== 'true') act()
  })
}

/** Makes a double click on a button count as one press. */
export function ignoreSecondClick(id: string): void {
  const ignore = (event: MouseEvent): void => {
    if (event.detail < 2) return
    event.preventDefault()
    event.stopImmediatePropagation()
  }
  byId(id).addEventListener('click', ignore, { capture: true })
}

/** How far an arrow key moves within a row or ring of controls. 0 for other keys. */
export function arrowStep({ key }: KeyboardEvent): number {
  if (key === 'ArrowRight' || key === 'ArrowDown') return 1
  return key === 'ArrowLeft' || key === 'ArrowUp' ? -1 : 0
}

/** The width that the open panel has for its contents. Drawings use it, so that their text keeps its size. */
export function panelWidth(): number {
  const panel = document.querySelector('[role=tabpanel]:not([hidden])') as HTMLElement
  return panel.clientWidth - 2 * Number.parseFloat(getComputedStyle(panel).paddingLeft)
}

/** A row of large figures, each with its label. */
export const figures = (...items: [label: string, value: string][]): HTMLElement =>
  html(
    'dl',
    { class: 'figures' },
    ...items.map(([label, value]) => html('div', {}, html('dt', {}, label), html('dd', {}, value))),
  )

export function table(kind: string, headings: readonly string[], rows: readonly Child[][]): HTMLElement {
  const head = html('tr', {}, ...headings.map((text) => html('th', { scope: 'col' }, text)))
  const body = rows.map((cells) => html('tr', {}, ...cells.map((cell) => html('td', {}, cell))))
  return html('table', { class: kind }, html('thead', {}, head), html('tbody', {}, ...body))
}

/** Labelled bars on one scale. */
export function bars(
  items: readonly { label: string; value: number; text: string; isMuted?: boolean }[],
): HTMLElement {
  const largest = Math.max(1, ...items.map(({ value }) => value))
  const cells = items.flatMap(({ label, value, text, isMuted }) => {
    const bar = html('i', { class: isMuted ? 'muted' : undefined })
    bar.style.width = `${(100 * value) / largest}%`
    return [html('span', {}, label), html('div', {}, bar), html('b', {}, text)]
  })
  return html('div', { class: 'bars' }, ...cells)
}

export const note = (text: string): HTMLElement => html('p', { class: 'note' }, text)
