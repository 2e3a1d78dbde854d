// `npm run test:system -- NAME`: long-running tests with real processes. The first lines of each program list its arguments.
import { dispatch } from '../support/programs.mjs'

await dispatch('test:system', import.meta.url, {
  whole: ['./trials/whole.ts', 'all features together, under random faults, limits and load (Linux)'],
  scenes: ['./trials/scenes/main.ts', 'races of locks, claims and messages that random faults rarely cause'],
  deployed: ['./deployed/main.mjs', "the manual's listings, through a crash and a rolling update"],
  service: ['./deployed/service/main.ts', 'what users notice of deployments and failures, beside Redis'],
  mqtt: ['./mqtt/main.ts', 'MQTT 5 sessions and wills on three brokers, beside the Redis persistence'],
  upgrade: ['./upgrade/main.mjs', 'a rolling upgrade from the older package in a directory'],
  restarts: ['./quorum/main.ts', 'restarts and failures that go worse than with an earlier package (Linux)'],
  starts: ['./starts/main.ts', 'every pair of the ways to start and restart members (Linux)'],
  netns: ['./netns/main.mjs', 'processes in network namespaces (Linux, root)'],
  kubernetes: ['./kubernetes/main.ts', 'both example manifests on a real control plane (Linux, root)'],
  soak: ['./soak.mjs', 'leaks of memory, descriptors and threads over a million events'],
})
