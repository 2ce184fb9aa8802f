apiVersion: 1
datasources:
  - name: PostgreSQL
    uid: postgres
    type: postgres
    access: proxy
    url: postgres:5432
    user: postgres
    isDefault: true
    jsonData: {database: postgres, sslmode: disable, postgresVersion: 1500}
    secureJsonData:
      password: $PGPASSWORD
