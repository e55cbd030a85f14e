# apply: only to a new mesh
accounts:
  - {name: "admin", admin: true, password: "IH73J5NJ2GEXFIJY5JPRY6TZ2D"}
