// Starts a member in a child process, and calls its functions over IPC; see calls.mjs.
import { spawn } from 'node:child_process'
import { basename } from 'node:path'
import { fileURLToPath } from 'node:url'
import { bundle } from './bundle.ts'

/**
 * The command line that runs a script with this Node.js.
 *
 * @param {URL} script
 * @param {string[]} nodeArguments
 */
export const nodeCommand = (script, ...nodeArguments) => [
  process.execPath,
  ...nodeArguments,
  fileURLToPath(script),
]

/** The command line of a member that has the calls of member-main.mjs. */
export const MEMBER = nodeCommand(new URL('./member-main.mjs', import.meta.url))

export class MemberProcess {
  #calls = new Map()
  #next = 0

  /** Runs this command line, with `env` in its environment and further options of `spawn`. */
  constructor(name, [program, ...args], env = {}, options = {}) {
    this.name = name
    this.child = spawn(program, args, {
      stdio: ['ignore', 2, 2, 'ipc'],
      serialization: 'advanced',
      env: { ...process.env, ...env },
      ...options,
    })
    this.child.on('message', (answer) => this.take(answer))
    const fail = (why) => {
      for (const { reject } of this.#calls.values()) reject(new Error(`${name} ${why}`))
      this.#calls.clear()
    }
    this.child.once('error', (error) => fail(`does not run: ${error.message}`))
    this.child.once('exit', (code) => fail(`ended with ${code}`))
    this.exited = new Promise((resolve) => this.child.once('exit', resolve))
  }

  /**
   * Starts a member by this command line, and calls its `start`. `options` are added to those of the demo.
   */
  static async start(name, seeds, options = {}, line = MEMBER) {
    const member = new MemberProcess(name, line)
    const usual = { name, cluster: 'demo', bind: '127.0.0.1:0', seeds, profile: 'local' }
    return Object.assign(member, await member.call('start', { ...usual, ...options }))
  }

  /**
   * Runs a TypeScript file that calls `answer`, and resolves once it serves calls. The test's teardown kills
   * the process.
   *
   * @param {import('ava').ExecutionContext} t
   * @param {URL} script
   * @param {NodeJS.ProcessEnv} [env]
   * @param {string[]} [wrapper] a command that executes the words after it, such as `unshare`
   */
  static async forTest(t, script, env = {}, wrapper = []) {
    const command = [...wrapper, process.execPath, await bundle(script)]
    const member = new MemberProcess(basename(script.pathname), command, env)
    t.teardown(() => member.kill())
    await member.call('loaded')
    return member
  }

  call(call, ...args) {
    const id = ++this.#next
    return new Promise((resolve, reject) => {
      this.send({ id, call, args })
      this.#calls.set(id, { resolve, reject })
    })
  }

  send(message) {
    if (!this.child.connected) throw new Error(`${this.name} is not running`)
    this.child.send(message)
  }

  /** Settles the call that this is the answer to. */
  take({ id, result, error }) {
    // A last answer may come after the end of the process.
    const call = this.#calls.get(id)
    this.#calls.delete(id)
    if (error === undefined) call?.resolve(result)
    else call?.reject(new Error(`${this.name}: ${error}`))
  }

  /**
   * Sends a signal, and resolves to the exit code and signal once the process has exited.
   *
   * @param {NodeJS.Signals} [signal]
   */
  async kill(signal = 'SIGKILL') {
    this.child.kill(signal)
    await this.exited
    return [this.child.exitCode, this.child.signalCode]
  }

  async end() {
    if (this.child.connected) {
      await Promise.race([this.call('stop'), this.exited])
      this.child.disconnect()
    }
    const timer = setTimeout(() => this.child.kill('SIGKILL'), 3000)
    await this.exited
    clearTimeout(timer)
  }
}

/** Calls a function of all these members. */
export const ask = (members, ...call) => Promise.all(members.map((member) => member.call(...call)))
