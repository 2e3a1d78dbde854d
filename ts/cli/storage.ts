import { callAddon } from '../common/errors.js'
import { plain } from '../common/plain.js'
import { binding } from '../native.js'
import type { Command } from './command.js'

const downgrade: Command = {
  name: 'storage downgrade',
  usage: 'PATH',
  summary: 'converts a storage directory for a rollback to a release that reads only format 1',
  details:
    'PATH is the `storage.path` of a stopped member. The conversion needs free disk space for a copy of the state. If it is interrupted, nothing is lost: run it again.',
  local: true,
  arguments: [1, 1],
  async run({ words: [path = ''], output }) {
    const files = callAddon(binding(), (addon) => addon.downgradeStorage(path))
    output({ files }, files.map((file) => `${plain(file)} now has format 1\n`).join(''))
  },
}

export const storageCommands: readonly Command[] = [downgrade]
