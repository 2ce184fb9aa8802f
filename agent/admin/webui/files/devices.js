// The search for a device, over all gateways of the site.

import {setLink} from './address.js'
import {markCurrent} from './age.js'
import {field, fill, list, setText, showText} from './dom.js'
import {get, repeat} from './server.js'
import * as human from './human.js'
import {showDevice, showState} from './device.js'

const interval = 5000     // milliseconds
const rowsMax = 5         // devices that are shown at first
const problemRowsMax = 20 // or this many, if they have problems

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
  update ??= repeat(interval, search)
  showDevice()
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

function show({time, devices, total, unreachable}, wanted) {
  const problems = devices.filter(d => d.rejected || d.silent || d.absence === 'unexpected').length
  const shown = showsAll ? devices : devices.slice(0, Math.max(rowsMax, Math.min(problems, problemRowsMax)))
  list(section.querySelector('tbody'), shown, d => JSON.stringify([d.client, d.user, d.gateway, d.rejected && d.address]), 'device-row', (row, d) => {
    showState(row, d, time)
    if (d.client) setLink(field(row, 'client'), {device: d.client, user: d.user})
    fill(row, {
      client: d.client || '(no client id)',
      gateway: d.gateway ?? d.last_gateway ?? '-',
      user: d.user ?? '-',
      address: d.address ?? '-',
      published: d.published ? `${d.published_stale ? '≤ ' : ''}${human.between(d.published, time)} ago` : d.connected && !d.messages ? 'never' : '-',
      rate: d.connected ? human.rate(d.rate) : '-',
      qos: d.qos?.join(', ') ?? '-',
    })
  })
  markCurrent(section, interval)
  setText(field(section, 'count'), human.count(total))
  showText(more, devices.length > shown.length && `Show ${total > devices.length ? 'the first' : 'all'} ${human.count(devices.length)}`)
  showText(field(section, 'note'), [
    !devices.length && `No ${wanted ? 'such ' : ''}device is connected, offline or rejected.`,
    unreachable && `No response from ${unreachable.join(', ')}: its devices may be missing from this list.`,
  ].filter(Boolean).join(' '))
}
