// Gives long leases to every member of this process, by wrapping the addon's `start` when the addon is loaded.
const { dlopen } = process

process.dlopen = (module, ...rest) => {
  dlopen.call(process, module, ...rest)
  const { NativeCluster } = module.exports
  if (NativeCluster === undefined) return
  const { start } = NativeCluster
  NativeCluster.start = (options, ...others) =>
    start.call(NativeCluster, { ...options, extendsLeases: true }, ...others)
}
