// etcd by etcd3. It stores values and tells of their changes, but has no messages.
import { need } from './need.mjs'

const { Etcd3 } = need('etcd3')

export async function start({ where }) {
  const client = new Etcd3({ hosts: `127.0.0.1:${where}` })
  await client.get('key')
  return {
    where,
    set: (payload) => void client.put('key').value(JSON.stringify(payload)).exec(),
    async watch(take) {
      const watcher = await client.watch().key('key').create()
      watcher.on('put', ({ value }) => take(JSON.parse(value.toString())))
    },
  }
}
