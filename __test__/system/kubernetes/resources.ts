// The fields of Kubernetes objects that this test reads.

export interface Resource {
  metadata: {
    uid: string
    name: string
    namespace: string
    labels?: Record<string, string>
    deletionGracePeriodSeconds?: number
  }
}

export interface Probe {
  httpGet: { path: string; port: string | number }
  periodSeconds: number
  timeoutSeconds: number
  failureThreshold: number
}

export interface Container {
  name: string
  image: string
  env: {
    name: string
    value?: string
    valueFrom?: {
      fieldRef?: { fieldPath: string }
      secretKeyRef?: { name: string; key: string; optional?: boolean }
    }
  }[]
  ports: { name: string; containerPort: number }[]
  volumeMounts?: { name: string; mountPath: string }[]
  readinessProbe: Probe
  livenessProbe: Probe
}

export interface PodResource extends Resource {
  spec: {
    nodeName?: string
    containers: [Container]
    securityContext: { runAsUser: number; runAsGroup: number; fsGroup?: number }
    terminationGracePeriodSeconds: number
    volumes?: { name: string; persistentVolumeClaim?: { claimName: string } }[]
  }
  status: { phase: string; conditions?: { type: string; status: string }[] }
}

export interface VolumeClaim extends Resource {
  spec: { accessModes: string[]; resources: { requests: object } }
}

export interface Secret extends Resource {
  data: Record<string, string>
}

export interface EndpointSlice extends Resource {
  endpoints: { addresses: [string]; conditions: { ready: boolean } }[] | null
}
