// The member's side of `MemberProcess`: its parent sends { id, call, args } over IPC, and gets { id, result } or { id, error }.

export function answer(calls) {
  process.on('message', async ({ id, call, args }) => {
    try {
      process.send({ id, result: await calls[call](...args) })
    } catch (error) {
      process.send({ id, error: `${error?.code ?? ''} ${error?.message ?? error}`.trim() })
    }
  })
  // If the parent is killed, its members end, too.
  process.on('disconnect', () => process.exit(0))
}
