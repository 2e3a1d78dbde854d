import { MODES, PHI_MODELS, PRESETS, RANGES, type Settings, type View } from '../model.js'
import { send } from './api.js'
import { byId, fill, html, setAttributes, setText } from './dom.js'
import { MODE_LABELS } from './format.js'

type Field = HTMLInputElement | HTMLSelectElement

const fields = (): Field[] => [...byId('settings').querySelectorAll<Field>('[name]')]
let current: Settings | undefined

function show(field: Field): void {
  if (current !== undefined) field.value = String(current[field.name as keyof Settings])
}

export function connectSettings(): void {
  const option = (value: string, label: string = value): HTMLElement => html('option', { value }, label)
  for (const field of fields()) {
    const { name } = field
    const range = name in RANGES ? RANGES[name as keyof typeof RANGES] : undefined
    if (range !== undefined) setAttributes(field, { min: range[0], max: range[1] })
    if (name === 'mode') fill(field, ...MODES.map((mode) => option(mode, MODE_LABELS[mode])))
    if (name === 'model') fill(field, ...PHI_MODELS.map((model) => option(model)))
    field.addEventListener('change', async () => {
      const value = range === undefined || field.value === '' ? field.value : Number(field.value)
      if (!(await send({ type: 'configure', settings: { [name]: value } }))) show(field)
    })
  }
  for (const [name, settings] of Object.entries(PRESETS))
    byId(`preset-${name}`).addEventListener('click', () => send({ type: 'configure', settings }))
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
    const matches = Object.entries(preset).every(([key, value]) => values[key as keyof Settings] === value)
    setAttributes(byId(`preset-${name}`), { 'aria-pressed': String(matches) })
  }
  byId('tree-note').hidden = values.mode !== 'tree'
  const source = JSON.stringify(options)
    .replace(/"(\w+)":/g, ' $1: ')
    .replaceAll('"', "'")
    .replaceAll('}', ' }')
  setText(byId('options'), `Cluster.start(${source})`)
}
