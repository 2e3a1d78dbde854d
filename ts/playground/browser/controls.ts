// The buttons that act on the cluster and on the selected member.
import type { MemberAction, View } from '../model.js'
import { send } from './api.js'
import { byId, setText } from './dom.js'
import { count } from './format.js'

let [member, isSilenced, isSplit] = ['', false, false]

const button = (id: string): HTMLButtonElement => byId(id)
const typed = (id: string): string => byId<HTMLInputElement>(id).value

export function connectControls(): void {
  const onClick = (id: string, act: () => unknown): void => byId(id).addEventListener('click', act)
  for (const type of ['add', 'reset', 'fill'] as const) onClick(type, () => send({ type }))
  for (const type of ['kill', 'leave', 'restart'] satisfies MemberAction[])
    onClick(type, () => send({ type, member }))
  onClick('silence', () => send({ type: isSilenced ? 'resume' : 'silence', member }))
  onClick('split', () => send({ type: isSplit ? 'heal' : 'split' }))
  onClick('delete', () => send({ type: 'delete', member, key: typed('key') }))
  byId('write-form').addEventListener('submit', (event) => {
    event.preventDefault()
    void send({ type: 'write', member, key: typed('key'), value: typed('value') })
  })
}

export function drawControls(cluster: View['cluster']): void {
  const { members, selected, isRestarting } = cluster
  const isUp = (condition: string | undefined): boolean => condition === 'running' || condition === 'silenced'
  const condition = members.find(({ name }) => name === selected)?.condition
  ;[member, isSilenced, isSplit] = [selected, condition === 'silenced', cluster.isSplit]
  setText(byId('selected'), selected)
  setText(byId('silence'), isSilenced ? 'Reconnect' : 'Silence')
  setText(byId('split'), isSplit ? 'Heal' : 'Split')
  for (const id of ['write', 'delete', 'silence', 'kill', 'leave']) button(id).disabled = !isUp(condition)
  const running = count(members.filter((one) => isUp(one.condition)).length, 'member')
  setText(byId('cluster-note'), isRestarting ? 'restarting…' : `${running}, select one to act on it`)
}
