// The MQTT clients of one gateway.

import {field, fill, list, setText, showText} from './dom.js'
import {get} from './server.js'
import * as human from './human.js'

const rowsMax = 10 // devices that are shown at first

const section = document.getElementById('devices')
const filter = section.querySelector('input')
const more = section.querySelector('.more')

let gateway  // whose devices are shown
let showsAll = false

filter.addEventListener('input', () => showDevices(gateway))
more.addEventListener('click', () => {
  showsAll = true
  showDevices(gateway)
})

export async function showDevices(name) {
  gateway = name
  const wanted = filter.value.trim()
  let found, problem
  try {
    found = await get('devices', {gateway: name, filter: wanted})
  } catch (error) {
    problem = `The devices of ${name} can't be shown: ${error.message}`
  }
  if (name !== gateway || wanted !== filter.value.trim()) return // a later request is under way
  showText(field(section, 'error'), problem)
  if (found) show(found)
}

function show({devices, total}) {
  const shown = showsAll ? devices : devices.slice(0, rowsMax)
  list(section.querySelector('tbody'), shown, d => `${d.client} ${d.user} ${d.address}`, 'device-row', (row, d) => {
    row.className = d.refused ? 'refused' : ''
    fill(row, {
      client: d.client || '(no client id)',
      user: d.user ?? '-',
      address: d.address ?? '-',
      seen: d.seen ? `${human.since(d.seen)} ago` : '-',
      rate: d.connected ? human.rate(d.rate) : '-',
      qos: d.qos?.join(', ') ?? '-',
      refused: d.refused && (d.refused_count > 1 ? `${d.refused}, ${human.plural(d.refused_count, 'time')}` : d.refused),
    })
  })
  setText(field(section, 'count'), human.count(total))
  showText(more, devices.length > shown.length && `Show ${total > devices.length ? 'the first' : 'all'} ${human.count(devices.length)}`)
}
