# In the root of the checkout: docker build -f deploy/Dockerfile -t concoord .
FROM rust:1.100-trixie AS build
RUN apt-get update && apt-get install --yes --no-install-recommends python3-pip
WORKDIR /source
# Only these files, so that a change of your class or of deploy/ does not compile ConCoord again.
COPY Cargo.toml Cargo.lock pyproject.toml README.md LICENSE ./
COPY crates crates
COPY python python
COPY examples examples
COPY scripts/lib/notices.py scripts/lib/
RUN python3 scripts/lib/notices.py >LICENSE-THIRD-PARTY && pip wheel . --no-deps --wheel-dir /wheels

FROM python:3.15-slim-trixie
RUN --mount=from=build,source=/wheels,target=/wheels pip install --no-cache-dir /wheels/*.whl
RUN useradd --uid 1000 --create-home concoord && install -d -o concoord /data /keys /archive
USER 1000
# To host your class, copy it into this folder: append `COPY invoices.py .` to this file.
WORKDIR /app
EXPOSE 14000
ENTRYPOINT ["concoord"]
