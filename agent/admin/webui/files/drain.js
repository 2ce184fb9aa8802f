// Pause and resume of the site's drain.

import {options, showText} from './dom.js'
import {post} from './server.js'

const allPartitions = -1

const section = document.getElementById('drain')
const pause = section.querySelector('[name=pause]')
const resume = section.querySelector('[name=resume]')
const dialog = document.getElementById('pause')

export function showDrain(view) {
  resume.hidden = !view.problems.some(p => p.code === 'DRAIN_PAUSED')
  options(dialog.querySelector('select'), view.sites.flatMap(s => s.streams.map(stream => stream.name)))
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
    const failed = response.failed.filter(p => p.error).map(p => `${p.partition} on ${p.gateway} (${p.error})`)
    if (failed.length) problem = `Not ${o.on ? 'paused' : 'resumed'}: ${failed.join(', ')}`
  } catch (error) {
    problem = error.message
  }
  pause.disabled = resume.disabled = false
  showText(document.getElementById('drain-error'), problem)
}
