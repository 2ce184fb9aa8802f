// Payloads, for display and for plots. They come from devices, so they may be anything.

import * as human from './human.js'

const maxDepth = 6   // of the JSON in which numbers are looked for
const maxNumbers = 64 // per message
const maxNameLength = 100

// preview returns a payload in one line.
export function preview({text, base64, size, truncated}, maxLength = 200) {
  if (!size) return '(empty)'
  if (base64) return `${hex(base64, 16)}${size > 16 ? ' …' : ''} (${human.bytes(size)} binary)`
  const line = (text ?? '').slice(0, maxLength).replace(/\s+/g, ' ')
  return truncated || text.length > maxLength ? `${line}…` : line
}

// hex returns the first bytes of base64 data, such as "08 9f 01".
function hex(base64, count) {
  return [...atob(base64).slice(0, count)].map(c => c.charCodeAt(0).toString(16).padStart(2, '0')).join(' ')
}

// format returns the nodes that show a whole payload. JSON is indented and colored.
export function format({text = '', base64, size, truncated}) {
  if (!size) return ['(empty)']
  if (base64) return [`${hex(base64, 512).replace(/(.{47}) /g, '$1\n')}${size > 512 ? `\n… ${human.bytes(size)} in total` : ''}`]
  if (truncated) return [`${text}\n… ${human.bytes(size)} in total`]
  return parse(text) === undefined ? [text] : indent(text)
}

function parse(text) {
  try {
    return JSON.parse(text)
  } catch {
    return undefined
  }
}

// indent formats valid JSON token by token. JSON.stringify would round large integers, and drop duplicate keys.
function indent(json) {
  const tokens = json.match(/"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:"]+/g)
  const nodes = []
  let depth = 0
  const newline = () => `\n${'  '.repeat(Math.min(depth, 20))}`
  for (const [i, token] of tokens.entries()) {
    if (token === '{' || token === '[') {
      depth++
      nodes.push(token + newline())
    } else if (token === '}' || token === ']') {
      depth--
      nodes.push(newline() + token)
    } else if (token === ',' || token === ':') {
      nodes.push(token === ',' ? `,${newline()}` : ': ')
    } else {
      const span = document.createElement('span')
      span.className = tokens[i + 1] === ':' ? 'name' : token[0] === '"' ? 'string' : 'literal'
      span.textContent = token
      nodes.push(span)
    }
  }
  return nodes
}

// numbers returns the numeric fields of a payload as [name, value] pairs, with names such as "motor.rpm" or "phases[0]".
// A payload that is a plain number has the field "value". Numbers in strings count too, and booleans are 0 and 1.
export function numbers({text, truncated}) {
  const found = []
  function visit(value, name, depth) {
    if (found.length >= maxNumbers || depth > maxDepth || name.length > maxNameLength) return
    if (value && typeof value === 'object') {
      for (const [key, child] of Object.entries(value)) visit(child, Array.isArray(value) ? `${name}[${key}]` : name ? `${name}.${key}` : key, depth + 1)
      return
    }
    const isNumeric = typeof value === 'string' ? /^\s*[-+]?(\d+(\.\d*)?|\.\d+)(e[-+]?\d+)?\s*$/i.test(value) : value !== null
    // The plot computes differences, which must not overflow.
    if (isNumeric && Math.abs(Number(value)) < 1e100) found.push([name || 'value', Number(value)])
  }
  if (text && !truncated) visit(parse(text) ?? text, '', 0)
  return found
}
