create extension if not exists pgcrypto;

create table users (name text primary key, password_hash text not null, roles text[] not null default '{}');
create table pages (id text primary key, text text not null, version integer not null default 1);
create table reports (scheduled_at timestamptz not null, pages integer not null);
create table job_runs (id serial primary key, scheduled_at timestamptz not null, finished_at timestamptz);
