// Pause and resume of the site's drain.

import {options, showText} from './dom.js'
import {post} from './server.js'
import * as human from './human.js'

const allPartitions = -1
const errorTime = 20_000 // milliseconds for which a failure is shown at most

const section = document.getElementById('drain')
const pause = section.querySelector('[name=pause]')
const resume = section.querySelector('[name=resume]')
const dialog = document.getElementById('pause')
const error = document.getElementById('drain-error')

let problems = [] // the codes of the site's problems
let failed        // when the last request failed

export function showDrain(view) {
  // A failure belongs to the state of the site at that time. Its advice may be harmful once a problem is solved.
  const before = problems
  problems = view.problems.map(p => p.code)
  if (before.some(code => !problems.includes(code)) || Date.now() - failed > errorTime) showText(error)
  resume.hidden = !problems.includes('DRAIN_PAUSED')
  // A stream is missing while its gateways are, and the choice must not turn into "All streams".
  if (!dialog.open) options(dialog.querySelector('select'), view.sites.flatMap(s => s.streams.map(stream => stream.name)))
  section.hidden = view.gateways.every(g => g.report?.uplink === 'none')
}

pause.addEventListener('click', () => {
  dialog.returnValue = '' // some browsers keep the last one after Escape
  dialog.showModal()
})
dialog.addEventListener('close', () => {
  if (dialog.returnValue === 'pause') order({stream: dialog.querySelector('select').value, partition: allPartitions, on: true})
})
resume.addEventListener('click', () => order({stream: '', partition: allPartitions, on: false}))

async function order(o) {
  pause.disabled = resume.disabled = true
  let problem
  try {
    const response = await post('drain/pause', o)
    problem = response.failed.filter(p => p.error).map(p => `${p.partition} on ${p.gateway} (${p.error})`).join(', ')
  } catch ({message}) {
    problem = message
  }
  pause.disabled = resume.disabled = false
  failed = Date.now()
  showText(error, problem && `${o.on ? 'Pausing' : 'Resuming'} failed at ${human.clock(failed)}: ${problem}`)
}
