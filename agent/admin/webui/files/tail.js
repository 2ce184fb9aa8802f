// A live view of the acknowledged messages that match a topic filter.

import {field, fill, make, setText, showText} from './dom.js'
import {address, headers} from './server.js'
import * as human from './human.js'

const linesMax = 200
const valueMax = 1000 // characters of a message that are shown

const section = document.getElementById('tail')
const form = section.querySelector('form')
const button = form.querySelector('button')
const lines = section.querySelector('ol')

let running // the AbortController of the request, or undefined
let shown   // the filter of the messages in the list

export function showTail(isShown) {
  section.hidden = !isShown
  if (!isShown && running) stop()
}

form.addEventListener('submit', event => {
  event.preventDefault()
  if (!running) start()
  else if (document.activeElement !== form.filter) stop() // Enter in the filter: the change event has applied it
})
form.filter.addEventListener('change', () => {
  if (!running) return
  stop()
  start()
})

function stop() {
  running?.abort()
  running = undefined
  setText(button, 'Continue')
}

async function start() {
  const request = running = new AbortController()
  setText(button, 'Pause')
  showText(field(section, 'error'))
  lines.hidden = false
  const filter = form.filter.value.trim()
  if (filter !== shown) lines.replaceChildren()
  shown = filter
  let problem
  try {
    const response = await fetch(address(`tail?${new URLSearchParams({filter})}`), {headers, signal: request.signal})
    if (!response.ok) throw new Error((await response.json()).detail)
    await read(response.body.pipeThrough(new TextDecoderStream()).getReader(), request)
    problem = 'The gateway has ended the list.'
  } catch (error) {
    problem = error.message
  }
  if (running !== request) return // stopped
  stop()
  showText(field(section, 'error'), problem)
}

// read shows the records of a stream, each a JSON object in a line of its own, until the request is stopped.
async function read(texts, request) {
  for (let rest = '';;) {
    const {value, done} = await texts.read()
    if (done || running !== request) return
    const all = (rest + value).split('\n')
    rest = all.pop()
    show(all.slice(-linesMax).map(line => JSON.parse(line)))
  }
}

// show adds records at the end, and scrolls there unless the reader has scrolled up.
function show(records) {
  const error = records.find(r => r.error)
  if (error) throw new Error(error.error.detail)
  const isAtEnd = lines.scrollHeight - lines.scrollTop - lines.clientHeight < 8
  lines.append(...records.map(line))
  while (lines.children.length > linesMax) lines.firstChild.remove()
  if (isAtEnd) lines.scrollTop = lines.scrollHeight
}

function line(record) {
  const item = make('message')
  const value = record.value ?? (record.value_base64 ? `${record.value_base64} (base64)` : '')
  fill(item, {
    time: human.clock(record.time),
    topic: record.topic,
    value: value.length > valueMax ? `${value.slice(0, valueMax)}…` : value,
  })
  return item
}
