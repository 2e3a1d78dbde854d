// Preloaded into builds and servers: appends a line to the file STARTS_FILE for each member that a process starts. Only members open ports.
const { appendFileSync } = require('node:fs')
const { threadId } = require('node:worker_threads')

const dlopen = process.dlopen
/** @type {typeof process.dlopen} */
process.dlopen = (module, ...rest) => {
  dlopen.call(process, module, ...rest)
  const { NativeCluster } = module.exports
  if (NativeCluster === undefined) return
  /** @param {unknown[]} given */
  const start = (...given) => {
    appendFileSync(process.env.STARTS_FILE, `${process.pid} ${threadId}\n`)
    return NativeCluster.start(...given)
  }
  module.exports.NativeCluster = Object.create(NativeCluster, { start: { value: start } })
}
