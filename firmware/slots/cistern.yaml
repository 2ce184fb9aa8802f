device:
  layer: rpi5 # or rpi4, rpi-cm4, rpi-cm5
  hostname: gateway-1
image:
  layer: image-rota
  data_part_size: 24G # for the records
layer:
  base: trixie-minbase
packages:
  cistern: cistern.deb
