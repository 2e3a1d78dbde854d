import {
  COMPARED_STYLES,
  canChooseFlush,
  PHI_MODELS,
  PRESETS,
  RANGES,
  type Settings,
  STYLES,
  type View,
} from '../model.ts'
import { send } from './api.ts'
import { byId, fill, html, onPress, setAttributes, setText } from './dom.ts'
import { STYLE_LABELS } from './format.ts'

type Field = HTMLInputElement | HTMLSelectElement

const fields = (): Field[] => [...byId('settings').querySelectorAll<Field>('[name]')]
let current: Settings | undefined

function show(field: Field): void {
  if (current !== undefined) field.value = String(current[field.name as keyof Settings])
}

/** The value of a field as its setting's type. An empty number stays text, so that the server rejects it. */
function read({ name, value }: Field): string | number | boolean {
  if (name === 'flush') return value === 'true'
  return name in RANGES && value !== '' ? Number(value) : value
}

/** Replaces the path of a setting in an error with the label of its field. */
function withLabels(message: string): string {
  return message.replace(/^settings\.(\w+)/, (path, name: string) => {
    const label = fields().find((field) => field.name === name)?.parentElement?.firstChild?.textContent
    return label ? `“${label.trim()}”` : path
  })
}

/** The fields whose values were sent, and the number of requests without a response. */
const sentFields = new Set<Field>()
let pendingRequests = 0

/**
 * Sends settings. Once no request is pending, the sent fields show the cluster's values, because it may have
 * rejected or skipped a request.
 */
async function configure(settings: Partial<Settings>): Promise<void> {
  pendingRequests++
  await send({ type: 'configure', settings }, withLabels)
  if (--pendingRequests > 0) return
  for (const field of sentFields) show(field)
  sentFields.clear()
}

export function connectSettings(): void {
  const option = (value: string, label: string = value): HTMLElement => html('option', { value }, label)
  for (const field of fields()) {
    const { name } = field
    const range = name in RANGES ? RANGES[name as keyof typeof RANGES] : undefined
    if (range !== undefined) setAttributes(field, { min: range[0], max: range[1] })
    if (name === 'style') fill(field, ...STYLES.map((style) => option(style, STYLE_LABELS[style])))
    if (name === 'model') fill(field, ...PHI_MODELS.map((model) => option(model)))
    field.addEventListener('input', () => sentFields.delete(field))
    field.addEventListener('change', () => {
      sentFields.add(field)
      void configure({ [name]: read(field) })
    })
  }
  for (const [name, settings] of Object.entries(PRESETS)) onPress(`preset-${name}`, () => configure(settings))
  for (const [name, settings] of Object.entries(COMPARED_STYLES)) {
    const [id, title] = [`style-${settings.style}`, 'Restart the members in this style. Then write a key']
    byId('styles').append(html('button', { id, type: 'button', title }, name))
    onPress(id, () => configure(settings))
  }
}

export function drawSettings({ values, options }: View['settings']): void {
  const before = current
  current = values
  // Other fields keep what the user is typing.
  for (const field of fields()) {
    const name = field.name as keyof Settings
    if (before?.[name] !== values[name]) show(field)
  }
  for (const [name, preset] of Object.entries(PRESETS)) {
    // The user can change the network without leaving a preset.
    const matches = Object.entries(preset).every(
      ([key, value]) => key === 'delayMs' || values[key as keyof Settings] === value,
    )
    setAttributes(byId(`preset-${name}`), { 'aria-pressed': String(matches) })
  }
  for (const { style } of Object.values(COMPARED_STYLES))
    setAttributes(byId(`style-${style}`), { 'aria-pressed': String(style === values.style) })
  for (const field of fields()) {
    if (field.name === 'flush') field.disabled = !canChooseFlush(values.style)
    if (field.name === 'hotRounds') field.disabled = values.style === 'tree'
  }
  byId('tree-note').hidden = values.style !== 'tree'
  const source = JSON.stringify(options)
    .replace(/"(\w+)":/g, ' $1: ')
    .replaceAll('"', "'")
    .replaceAll('}', ' }')
  setText(byId('options'), `Cluster.start(${source})`)
}
