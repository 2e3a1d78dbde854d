import type { SpanExporter } from '@opentelemetry/sdk-trace'

export function startTracingSdk(exporter?: SpanExporter): void
