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
let gap     // the line that marks where it was stopped, and that time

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

// stop ends the request, and marks the place in the list. problem is the cause, unless that is the user.
function stop(problem) {
  running.abort()
  running = undefined
  setText(button, 'Continue')
  const time = human.moment(Date.now())
  showText(field(section, 'error'), problem && `Stopped at ${time}: ${problem}`)
  if (gap) return
  gap = {time, item: gapLine(`Messages after ${time} are not shown.`)}
  append([gap.item])
}

async function start() {
  const request = running = new AbortController()
  setText(button, 'Pause')
  showText(field(section, 'error'))
  lines.hidden = false
  const filter = form.filter.value.trim()
  if (filter !== shown) {
    lines.replaceChildren()
    field(section, 'cut').hidden = true
  }
  shown = filter
  let problem
  try {
    const response = await fetch(address(`tail?${new URLSearchParams({filter})}`), {headers: {...headers, 'Cistern-Gaps': 'true'}, signal: request.signal})
    if (!response.ok) throw new Error((await response.json()).detail)
    if (gap) setText(gap.item, `Gap: messages from ${gap.time} to ${human.moment(Date.now())} are not shown.`)
    gap = undefined
    await read(response.body.pipeThrough(new TextDecoderStream()).getReader(), request)
    problem = 'the gateway has ended the list'
  } catch (error) {
    problem = error.message
  }
  if (running === request) stop(problem)
}

// read shows the records of a stream, each a JSON object in a line of its own, until the request is stopped.
async function read(texts, request) {
  for (let rest = '';;) {
    const {value, done} = await texts.read()
    if (done || running !== request) return
    const all = (rest + value).split('\n')
    rest = all.pop()
    const records = all.slice(-linesMax - 1).map(line => JSON.parse(line)) // one more than fits, so that the list says that it is cut
    append(records.filter(r => !r.error).map(line))
    const error = records.find(r => r.error)?.error
    if (error) throw new Error(error.detail)
  }
}

// append adds lines at the end, and scrolls there unless the reader has scrolled up.
function append(items) {
  const isAtEnd = lines.scrollHeight - lines.scrollTop - lines.clientHeight < 8
  lines.append(...items)
  if (lines.children.length > linesMax) showText(field(section, 'cut'), `Earlier messages are not shown: the list keeps the last ${linesMax}.`)
  while (lines.children.length > linesMax) lines.firstChild.remove()
  if (isAtEnd) lines.scrollTop = lines.scrollHeight
}

function gapLine(text) {
  const item = make('gap')
  setText(item, text)
  return item
}

// line returns the line for a record, or for an api.GapLine.
function line(record) {
  if (record.gap) {
    const {stream, partition, from, to, reason} = record.gap
    return gapLine(`Gap: ${human.plural(to - from, 'message')} of ${stream}/${partition} can't be shown: ${reason}`)
  }
  const item = make('message')
  const value = record.value ?? (record.value_base64 ? `${record.value_base64} (base64)` : '')
  fill(item, {
    time: human.timeOf(record, human.moment(record.time)),
    topic: record.topic,
    value: value.length > valueMax ? `${value.slice(0, valueMax)}…` : value,
  })
  return item
}
