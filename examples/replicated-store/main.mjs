// Clients write while servers come and go. Run it: node examples/replicated-store/main.mjs
import { disrupt } from '../disruptions.mjs'
import { until } from '../processes.mjs'

/** The last acknowledged value of each key. */
const acknowledged = new Map()
let count = 0

/** Creates a key and overwrites it, so that a replica can lack the key or have an old value. */
async function write(url) {
  const key = `k${count++}`
  for (const value of [1, 2]) {
    const response = await fetch(`${url}/?key=${key}&value=${value}`, { method: 'PUT' })
    if (!response.ok) return false
    acknowledged.set(key, value)
  }
  return true
}

const get = async (url) => (await fetch(url)).json()

async function check(urls) {
  const isRepaired = (replicas) =>
    [...acknowledged.keys()].every((key) => {
      const values = replicas.flatMap((items) => items[key]?.value ?? [])
      return values.length === 0 || (values.length === 3 && new Set(values).size === 1)
    })
  await until(() => Promise.all(urls.map((url) => get(`${url}/replicas`))), isRepaired)
  let lost = 0
  for (const [key, value] of acknowledged) {
    const read = async () => Number(await get(`${urls[0]}/?key=${key}`))
    if ((await until(read, Number.isFinite)) < value) lost++
  }
  return `${lost} writes lost, each key on 3 of ${urls.length} servers`
}

await disrupt('replicated-store', write, check, { minority: 2, available: 5 })
