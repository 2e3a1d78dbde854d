// The tutorial's `app.mjs`, which its other listings import.
export declare function createApp(cluster: import('hearsay').Cluster): import('node:http').Server
