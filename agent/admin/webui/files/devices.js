// The search for a device, over all gateways of the site.

import {field, fill, list, setText, showText} from './dom.js'
import {get, repeat} from './server.js'
import * as human from './human.js'

const rowsMax = 5 // devices that are shown at first

const section = document.getElementById('devices')
const filter = section.querySelector('input')
const more = section.querySelector('.more')

let update // asks at once
let showsAll = false

filter.addEventListener('input', () => update())
more.addEventListener('click', () => {
  showsAll = true
  update()
})

export function showDevices() {
  section.hidden = false
  update ??= repeat(5000, search)
}

async function search() {
  const wanted = filter.value.trim()
  try {
    const found = await get('devices', {site: true, filter: wanted})
    if (wanted === filter.value.trim()) show(found, wanted)
  } catch (error) {
    showText(field(section, 'note'), `The devices can't be shown: ${error.message}`)
  }
}

function show({devices, total, unreachable}, wanted) {
  const shown = showsAll ? devices : devices.slice(0, rowsMax)
  list(section.querySelector('tbody'), shown, d => `${d.client} ${d.gateway} ${d.user} ${d.address}`, 'device-row', (row, d) => {
    field(row, 'state').dataset.severity = d.rejected ? 'warning' : d.connected ? '' : 'info'
    fill(row, {
      client: d.client || '(no client id)',
      state: d.connected ? 'connected' : d.rejected ? 'rejected' : 'offline',
      rejected: d.rejected && (d.rejected_count > 1 ? `${d.rejected}, ${human.plural(d.rejected_count, 'time')}` : d.rejected),
      gateway: d.gateway ?? '-',
      user: d.user ?? '-',
      address: d.address ?? '-',
      seen: d.seen ? `${human.since(d.seen)} ago` : '-',
      rate: d.connected ? human.rate(d.rate) : '-',
      qos: d.qos?.join(', ') ?? '-',
    })
  })
  setText(field(section, 'count'), human.count(total))
  showText(more, devices.length > shown.length && `Show ${total > devices.length ? 'the first' : 'all'} ${human.count(devices.length)}`)
  showText(field(section, 'note'), [
    !devices.length && `No ${wanted ? 'such ' : ''}device is connected, was rejected, or has a session.`,
    unreachable && `No response from ${unreachable.join(', ')}: devices there are not listed.`,
  ].filter(Boolean).join(' '))
}
